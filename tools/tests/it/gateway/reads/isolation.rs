//! A token sees nothing of a namespace that it was not given. All such data here contains the word `secret`.

use serde_json::{Value, json};

use super::{Api, RAW, apply, fill, populated, put, routes};
use crate::run::text;

#[test]
fn a_token_reads_only_its_namespaces() {
    let _writes = quipu_testkit::beside_writes();
    let (network, gateway, paid) = populated();
    network.write("rules.toml", "[rule.secret]\nprefix = 'no'\ncheck = 'false'\nmessage = 'secret'");
    network.ok_all(&[
        "namespace add secret --writers everyone",
        "namespace add secret-cash --policy assets --writers everyone",
        // It has the name of a companion, but `default` has no policy.
        "namespace add default.owner --writers everyone",
        "rules set rules.toml --namespace secret",
    ]);
    let secrets = [put("secret", "key", "secret-value"), put("default.owner", "key", "secret-value")];
    let foreign = apply(&gateway, &secrets);
    let define = json!({"op": "define", "namespace": "secret-cash", "asset": "EUR", "decimals": 2});
    let mixed = apply(&gateway, &[&secrets[..], &[define, put("default", "key", "mixed")]].concat());
    let refused = json!({"operations": [put("default", "key", "refused"), put("secret", "no", "secret-value")]});
    assert_eq!(gateway.post("/v1/apply", &refused).status, 422);
    let read = json!({"op": "require", "namespace": "default", "key": "key", "present": true});
    for (memo, own) in [("secret memo", read), ("shared memo", put("default", "other", "value"))] {
        gateway.post("/v1/apply", &json!({"operations": [own, secrets[0]], "memo": memo})).expect(200);
    }
    let last = apply(&gateway, &[put("default", "last", "value")]);
    network.ok(&format!("receipt get {} --out last.receipt", text(&last["id"])));

    let api = Api::limited(&network, &gateway, "default,cash,quipu.system");
    no_route_shows_another_namespace(&api, [&foreign, &mixed]);
    no_spelling_reaches_another_namespace(&api, &Api::of(&gateway));
    transactions_are_whole_redacted_or_refused(&api, [&paid, &mixed, &foreign]);
    for query in ["from=1", "from=1&member=client", "from=1&namespace=default"] {
        let events = api.watch(query, "").map(|(_, data)| data);
        let events = Vec::from_iter(events.take_while(|data| data["id"] != last["id"]));
        let seen = json!(events).to_string();
        assert!(["mixed", "refused", "shared memo"].iter().all(|own| seen.contains(own)), "{seen}");
        for hidden in ["secret", "rule_failed", "land", &text(&foreign["id"])] {
            assert!(!seen.contains(hidden), "{hidden}: {seen}");
        }
    }
    let mut open = api.watch("only=transactions&namespace=cash", &text(&last["height"]));
    network.ok("gateway token revoke limited --dir gateway");
    assert_eq!(open.next(), None);
}

fn no_route_shows_another_namespace(api: &Api, outcomes: [&Value; 2]) {
    for route in routes(api).iter().filter(|route| *route != "/v1/events") {
        for (outcome, headers) in outcomes.iter().flat_map(|outcome| [(outcome, &[][..]), (outcome, &[RAW])]) {
            for own in ["default", "cash"] {
                let body = api.get(&fill(route, own, outcome), headers).body.escape_ascii().to_string();
                assert!(!body.contains("secret") && !body.contains("default.owner"), "{route}: {body}");
            }
        }
        for other in ["secret", "secret-cash", "secret-cash.balance", "default.owner", "quipu.system", "%73ecret"] {
            if route.contains("{namespace}") {
                assert_eq!(api.get(&fill(route, other, outcomes[0]), &[]).status, 403, "{route}: {other}");
            }
        }
    }
    for route in [
        "/v1/intents",
        "/v1/intents/{id}",
        "/v1/transactions",
        "/v1/activity",
        "/v1/governance/history",
        "/v1/proof/{namespace}/{key}",
    ] {
        assert_eq!(api.get(&fill(route, "default", outcomes[0]), &[]).status, 403, "{route}");
    }
    assert_eq!(api.ok("/v1/history/default/key")["entries"][1]["value"], "mixed");
    assert_eq!(api.ok("/v1/state/cash.balance")["entries"][0]["namespace"], "cash.balance");
    assert_eq!(api.ok("/v1/network")["namespaces"].as_array().unwrap().len(), 2);
}

fn no_spelling_reaches_another_namespace(api: &Api, unlimited: &Api) {
    for (path, status) in [
        ("/v1/state/default/../secret/key", 400),
        ("/v1/state/default/%2e%2E/secret/key", 400),
        ("/v1/state/default/..%2Fsecret%2Fkey", 400),
        ("/v1/state/default/..\\secret\\key", 400),
        ("/v1/state/default/%252e%252e/secret/key", 404),
        ("/v1/state/default%2F..%2Fsecret/key", 400),
        ("/v1/transactions/..%2Fstate%2Fsecret", 400),
        ("/v1/assets/cash/..?name=EUR", 400),
        ("/v1/state/default?namespace=secret", 400),
        ("/v1/events?namespace=secret", 403),
        ("/v1/events?%6eamespace=secret&only=blocks", 403),
        ("/v1/events?namespace=default&namespace=secret", 400),
        ("/v1/events?namespace=secret&namespace=default", 400),
        ("/v1/events?asset=EUR&only=blocks", 400),
    ] {
        assert_eq!(api.get(path, &[]).status, status, "{path}");
    }
    let foreign_cursor = text(&unlimited.ok("/v1/state/secret-cash.balance?limit=1")["next"]);
    for cursor in ["", "ffffff", &foreign_cursor] {
        for reverse in [false, true] {
            let page = api.ok(&format!("/v1/state/default?after={cursor}&reverse={reverse}"));
            assert!(!page.to_string().contains("secret"), "{page}");
        }
    }
}

fn transactions_are_whole_redacted_or_refused(api: &Api, outcomes: [&Value; 3]) {
    let [own, mixed, foreign] = outcomes.map(|outcome| format!("/v1/transactions/{}", text(&outcome["id"])));
    for (path, statuses) in [(&own, [200; 3]), (&mixed, [200, 403, 403]), (&foreign, [403; 3])] {
        let answers = [api.get(path, &[]), api.get(path, &[RAW]), api.get(&format!("{path}/receipt"), &[])];
        assert_eq!(answers.map(|answer| answer.status), statuses);
    }
    assert_eq!(api.ok(&own).get("redacted"), None);
    let schema = api.ok("/openapi.json")["components"]["schemas"]["Transaction"].to_string();
    assert!(schema.contains("redacted"), "{schema}");
    let redacted = api.ok(&mixed);
    let visible = json!([{"kind": "put", "namespace": "default", "key": "key", "value": "mixed"}]);
    assert_eq!(json!([redacted["operations"], redacted["nonce"], redacted["redacted"]]), json!([visible, "", true]));
}
