//! What programs of earlier releases rely on, and no other test would miss.

use serde_json::json;

use super::Gateway;
use crate::run::network::{Network, listed};
use crate::run::{assert_has, said, text, words};

#[test]
fn an_operator_can_let_programs_ease_a_freeze_without_saying_so() {
    let network = Network::up(1);
    let euro = "--asset EUR --namespace cash";
    network.ok_all(&[
        "namespace add cash --policy assets --controls --writers everyone",
        "asset define EUR --decimals 2 --namespace cash",
        &format!("asset open client/a {euro}"),
    ]);
    let lenient = |line: &str| {
        let mut command = network.command(&words(line));
        command.env("QUIPU_ALLOW_WEAKER_FREEZE", "true");
        command
    };
    let freeze = format!("asset freeze client/a {euro}");
    let ease = format!("{freeze} --debits-only");
    network.ok(&freeze);
    network.run_text(&ease).complains(6, "QUIPU_ALLOW_WEAKER_FREEZE");
    assert_has(&said(&mut lenient(&ease)).expect(0).json()["warnings"].to_string(), "frozen in full");

    network.ok(&freeze);
    let gateway = Gateway::spawn(lenient("gateway"), &network.path("gw"));
    let ease = json!({"op": "freeze", "asset": "EUR", "account": "client/a", "debits_only": true});
    let eased = gateway.post("/v1/apply", &json!({"namespace": "cash", "operations": [ease]})).expect(200);
    assert_has(&eased["warnings"].to_string(), "frozen in full");
    assert_eq!(network.ok(&format!("asset balance client/a {euro}"))["status"], "debits_frozen");
}

#[test]
fn two_texts_that_released_clients_match_have_codes_and_stay_as_they_are() {
    let network = Network::up(1);
    let node = text(&listed(&network.ok("network status"))[0]["http"]).replace("http://", "");
    let refusal = quipu_testkit::http::get(&node, "/v1/status?exact_key=a").expect(400);
    assert_has(&text(&refusal["detail"]), "no parameter 'exact_key'");
    assert_eq!(refusal["unknown_parameter"], "exact_key");

    let check = "new.all(a, new.all(b, new.all(c, a + b + c >= 0)))";
    network.write("rules.toml", format!("[rule.slow]\non = ['create']\ncheck = '{check}'\nmessage = 'No.'\n"));
    network.ok("rules set rules.toml --namespace default");
    let put = json!({"kind": "put", "namespace": "default", "key": "k", "value": json!(vec![1; 200]).to_string()});
    let body = json!({"sender": network.secret_key("client.key").public().to_string(), "operations": [put]});
    let headers = [("Content-Type", "application/json")];
    let tried = quipu_testkit::http::request(&node, "POST /v1/rules/try", &headers, body.to_string().as_bytes());
    let rule = &tried.unwrap().expect(200)["rule"];
    assert_has(&text(&rule["error"]), "the budget of steps is exhausted");
    assert_eq!(rule["error_code"], "budget_exhausted");
}
