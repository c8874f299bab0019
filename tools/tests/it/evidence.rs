//! What an organisation hands to an outsider says neither too much nor too little.

use quipu_genesis::text::write_time;
use quipu_node::clock;
use quipu_testkit::{http, wait_until};
use serde_json::Value;

use crate::gateway::Gateway;
use crate::run::daemon;
use crate::run::founding::Founding;
use crate::run::network::{Network, listed};
use crate::run::web::{self, python_is_there};
use crate::run::{assert_has, text, words};

const EURO: &str = "--asset EUR --namespace cash";

fn open_accounts(network: &Network) {
    network.ok_all(&[
        "namespace add cash --policy assets --writers everyone",
        "asset define EUR --decimals 2 --namespace cash",
        &format!("asset open client/till {EURO}"),
        &format!("asset open client/vault {EURO}"),
        &format!("asset issue 100 --to client/till {EURO} --wait certified"),
    ]);
}

fn http_address(network: &Network) -> String {
    text(&listed(&network.ok("network status"))[0]["http"]).replace("http://", "")
}

fn has_bytes(network: &Network, file: &str, part: &str) -> bool {
    network.read(file).windows(part.len()).any(|bytes| bytes == part.as_bytes())
}

/// A time after every write so far, and before any later one.
fn moment() -> String {
    let time = clock::wall().plus(5);
    wait_until("the time has passed", || clock::wall() > time.plus(5));
    write_time(time)
}

#[test]
fn a_saved_proof_says_what_else_it_shows_and_a_receipt_shows_nothing_else() {
    let network = Network::up(1);
    let first = text(&network.ok("tx put salary/adler 4100")["height"]);
    network.ok_all(&["tx put salary/baker 7350", "tx put salary/diaz 5200", "tx put salary/adler 4200"]);
    open_accounts(&network);
    let warning = |line: &str| network.run_text(&format!("{line} --proof --out saved")).err;
    assert_has(&warning("get salary/adler"), "saved also shows neighbouring keys (default/salary/baker)");
    assert_has(&warning("get salary/adler"), "a short value can be guessed");
    assert_has(&warning("get salary/chen"), "the hashes of their values (default/salary/baker)");
    assert_has(&warning("scan salary/d"), "the hashes of their values (default/salary/baker)");
    assert_has(&warning(&format!("get salary/adler --at {first}")), "new values (default/salary/adler)");
    assert_has(&warning(&format!("asset balance client/safe {EURO}")), "the EUR account client/till");
    assert_has(&network.ok("get salary/adler --proof --out saved")["warnings"].to_string(), "salary/baker");
    assert_eq!(network.ok("get salary/adler --proof")["warnings"], Value::Null);

    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &[]);
    let path = "/v1/proof/default/salary/adler";
    for response in [http::get(http_address(&network), path), gateway.get(path)] {
        assert_has(response.header("quipu-discloses").unwrap(), "neighbouring keys");
    }

    let verify = |file: &str| network.ok(&format!("receipt verify {file} --genesis genesis.toml --applied"));
    assert_eq!(network.ok("get salary/adler --receipt adler")["value"], "4200");
    let adler = verify("adler");
    assert_eq!(adler["operations"][0]["condition"]["value"], "4200", "{adler}");
    network.run("get salary/chen --receipt chen").fails(4, "not_found");
    assert_has(&verify("chen")["operations"].to_string(), "absent");
    assert_eq!(network.ok(&format!("asset balance client/till {EURO} --receipt till"))["available"], "100.00");
    let sentence = "client/till had 100.00 EUR available and 0.00 EUR held (namespace cash, first issuer client)";
    assert_eq!(verify("till")["attested"]["balances"][0]["text"], sentence);
    if python_is_there() {
        network.run(&format!("asset balance client/safe {EURO} --receipt safe")).fails(4, "not_found");
        let said = |file: &str| network.verify_py(&["receipt", file]).expect(0).out;
        assert_has(&said("till"), "client/till had 100.00 EUR available and 0.00 EUR held (namespace cash");
        assert_has(&said("safe"), "client/safe had no EUR account");
    }
    for file in ["adler", "chen", "till"] {
        assert!(["baker", "diaz", "vault"].iter().all(|other| !has_bytes(&network, file, other)), "{file}");
    }

    network.write("pay", "4200");
    let refused = network.run_text("receipt verify adler --genesis genesis.toml --file pay");
    assert_has(&refused.expect(3).err, "the file is unchanged");

    // Only on a shard are the first two bytes of a key its bucket.
    let stored = hex::encode(quipu_ledger::shard::stored_key(b"salary/adler"));
    network.run(&format!("get --hex {stored} --receipt disguised")).fails(4, "not_found");
    assert_has(&verify("disguised")["warnings"].to_string(), "may be about another key");

    // Neither a write nor a failed condition attests anything.
    network.write("false.json", r#"[{"op": "require", "key": "salary/adler", "value": "9000"}]"#);
    for line in ["tx apply false.json", "tx put salary/eng 1"] {
        let id = text(&network.run(line).json()["id"]);
        assert_eq!(network.ok(&format!("receipt get {id} --out other"))["attested"], Value::Null, "{line}");
    }
}

#[test]
fn a_sharded_key_has_a_receipt_a_time_proof_and_a_warning_with_plain_keys() {
    let network = Network::sharded(2);
    network.ok_all(&["tx put {pay}/adler 4100", "tx put {pay}/baker 7350"]);
    let then = moment();
    network.ok("tx put {pay}/adler 4200");
    let saved = network.ok(&format!("get {{pay}}/adler --at {then} --proof --out past --timeout 60s"));
    assert_has(&saved["warnings"].to_string(), "default/{pay}/baker");
    assert_eq!(network.ok("proof verify past --genesis .")["period"], saved["proof"]["period"]);
    assert!(saved["proof"]["period"].is_object(), "{saved}");
    network.ok("get {pay}/adler --receipt now");
    let receipt = network.run_text("receipt verify now --genesis . --applied").expect(0);
    assert_has(&receipt.out, "only if {pay}/adler is 4200");
    assert_eq!(receipt.err, "");
}

#[test]
fn every_verifier_dates_a_proof_by_its_own_time_proof_alone() {
    let network = Network::up(3);
    open_accounts(&network);
    // The chain is idle, so no block follows this time yet.
    let year_end = moment();
    let save = |at: &str, file: &str| {
        network.ok(&format!("asset balance client/till {EURO} --at {at} --proof --out {file} --timeout 60s"))
    };
    let period = save(&year_end, "idle")["proof"]["period"].take();
    let [from, until, asked] = [text(&period["from"]), text(&period["until"]), year_end.clone()]
        .map(|time| time.parse::<jiff::Timestamp>().unwrap().as_millisecond());
    assert!(from <= asked && asked < until, "{period} {year_end}");
    network.ok(&format!("asset issue 5 --to client/till {EURO} --wait certified"));
    let till = save(&year_end, "till");
    assert_eq!((&till["available"], &till["proof"]["period"]), (&"100.00".into(), &period));
    save(&moment(), "later");

    let verify = |more: &str| network.run(&format!("proof verify till --genesis genesis.toml{more}"));
    assert_eq!(verify("").expect(0).json()["period"], period);
    network.run("proof verify till.time --genesis genesis.toml").complains(3, "it is a time proof");
    let genuine = network.read("till.time");
    let mut forgeries = vec!["later.time".to_owned()];
    for at in quipu_testkit::sample(0..genuine.len(), 12) {
        let mut changed = genuine.clone();
        changed[at] ^= 1;
        forgeries.push(format!("{at}.time"));
        network.write(&format!("{at}.time"), changed);
    }
    for file in &forgeries {
        verify(&format!(" --time-proof {file}")).fails(3, "false_time_proof");
    }
    if python_is_there() {
        assert_has(&network.verify_py(&["proof", "till"]).expect(0).out, "this was the latest state from");
        for file in &forgeries[..4] {
            network.verify_py(&["proof", "till", "--time-proof", file]).expect(3);
        }
        let [time_proof, proof, genesis] = ["till.time", "till", "genesis.toml"].map(|name| network.path(name));
        let program = format!(
            "import quipu; read = lambda path: open(path, 'rb').read()\n\
             assert quipu.verify_time(read({time_proof:?}), read({proof:?}), {genesis:?}) == ({from}, {until})"
        );
        web::run("clients/python", &["python3", "-B", "-c", &program], &[]);
    }

    // A file that only lies beside a proof fails no command, and an earlier proof's does not stay.
    network.write("till.time", network.read("later.time"));
    let stale = verify("").expect(0).json();
    assert_eq!(stale["period"], Value::Null);
    assert_has(&stale["warnings"].to_string(), "this file is ignored");
    save(&text(&till["height"]), "till");
    assert!(!network.path("till.time").exists());
    network.write("till.time", "noon");
    assert_has(&save(&year_end, "till")["warnings"].to_string(), "will not be replaced");
    assert_has(&save("2999-01-01", "future")["warnings"].to_string(), "not that this was the last block");
}

/// Regression: the block that opens a term commits to no newer state, and nothing asked for another.
#[test]
fn an_idle_network_proves_the_state_from_before_its_restart() {
    let network = Network::up(3);
    network.ok("tx put salary 4100 --wait certified");
    let then = moment();
    network.down();
    network.ok("network up --detach");
    let proven = network.ok(&format!("get salary --at {then} --proof --timeout 60s"));
    assert!(proven["proof"]["period"].is_object(), "{proven}");
}

#[test]
fn a_file_on_standard_output_is_whole_and_a_receipt_that_cannot_be_saved_is_named() {
    let network = Network::up(1);
    network.ok("tx put salary 4100");
    for (options, kind) in [("--proof --out", "proof"), ("--receipt", "receipt")] {
        let line = format!("get salary {options} /dev/stdout");
        let output = network.plain(&words(&line)).output().unwrap();
        assert_has(&String::from_utf8_lossy(&output.stderr), "4100\n");
        network.write("piped", output.stdout);
        network.ok(&format!("{kind} verify piped --genesis genesis.toml"));
    }
    assert_has(&network.run_text("get salary --receipt missing/salary").expect(1).err, "quipu receipt get ");
}

#[test]
fn both_verifiers_confirm_a_file_in_each_usual_spelling_and_no_other_file() {
    let cases: Value = serde_json::from_str(include_str!("../spellings.json")).unwrap();
    let network = Network::up(1);
    network.write("deed", text(&cases["file"]));
    network.write("forged", "Plot 71 is sold.");
    let has_python = python_is_there();
    for (kind, code) in [("records", 0), ("mentions", 3), ("other", 3)] {
        for value in cases[kind].as_array().unwrap() {
            network.write("value", text(value));
            let id = text(&network.ok("tx put deed --value-file value")["id"]);
            network.ok(&format!("receipt get {id} --out receipt"));
            let verify = |file| network.run(&format!("receipt verify receipt --genesis genesis.toml --file {file}"));
            verify("forged").fails(3, "another_file");
            let python = has_python.then(|| network.verify_py(&["receipt", "receipt", "--file", "deed"]));
            for answer in python.into_iter().chain([verify("deed")]) {
                assert_eq!(
                    (answer.code, answer.err.contains("is unchanged")),
                    (Some(code), kind == "mentions"),
                    "{value}"
                );
            }
        }
    }
}

#[test]
fn a_member_is_named_after_the_edit_that_gave_its_key_is_pruned() {
    let network = Network::none();
    daemon::init(network.dir(), "node1");
    let mut founding = Founding::new(network.dir());
    founding.organisation("development", "administrator.key", "client=client.key", &["node1".to_owned()]);
    // A node prunes no block that is younger than twice this lifetime.
    founding.sign("--name evidence --max-lifetime 10s");
    network.copy("genesis.toml", "node1/genesis.toml");
    network.ok_all(&[
        "network up --detach",
        "key generate listed.key",
        "key generate given.key",
        "member add ann listed.key --role writer",
        "organisation delegate development --rotate",
        "member rotate ann given.key --alone",
    ]);
    let put = |key: &str| text(&network.ok(&format!("tx put invoice paid --key {key}"))["id"]);
    network.ok(&format!("receipt get {} --out early", put("given.key")));
    network.ok("tx put last block");
    let address = http_address(&network);
    let restart = |old: &str, new: &str| {
        network.down();
        network.configure("node1", |config| config.replace(old, new));
        network.ok("network up --detach");
    };
    restart("keep_blocks = 0", "keep_blocks = 1");
    wait_until("the node has pruned", || {
        network.run("tx put filler 1");
        http::get(&address, "/v1/history/default/last").json()["code"] == "not_known_here"
    });
    restart("keep_blocks = 1", "keep_blocks = 0");

    let id = put("given.key");
    assert_has(&network.ok(&format!("receipt get {id} --out ann"))["warnings"].to_string(), "ann.sender also shows");
    network.ok(&format!("receipt get {} --out client", put("client.key")));
    // The receipt of the edit discloses less, and can no longer be fetched.
    let edit = network.read("early.sender");
    assert_eq!(network.ok(&format!("receipt get {id} --out early"))["warnings"], Value::Null);
    assert_eq!(network.read("early.sender"), edit);

    let rights = "--key client.key --member ann --namespace default --access read";
    let token = text(&network.ok(&format!("gateway token add ann --dir gateway {rights}"))["token"]);
    let mut gateway = Gateway::start(network.dir(), &network.path("gateway"), &[]);
    gateway.token = token;
    assert_has(&gateway.get(&format!("/v1/transactions/{id}/sender")).expect(403).to_string(), "edit is pruned");

    let name = "ann of development, who was given this key in block";
    assert_has(&network.run_text("receipt verify ann --genesis genesis.toml").expect(0).out, name);
    network
        .run("receipt verify client --genesis genesis.toml --sender-proof ann.sender")
        .fails(3, "false_sender_proof");
    if python_is_there() {
        assert_has(&network.verify_py(&["receipt", "ann"]).expect(0).out, name);
        network.verify_py(&["receipt", "client", "--sender-proof", "ann.sender"]).expect(3);
    }
    crate::receipt_page::run_in_browser("pruned-sender.js", &[("QUIPU_DIR", network.dir())]);
}

#[test]
fn a_read_that_finds_nothing_is_not_logged_as_a_scan_of_its_namespace() {
    let network = Network::created(1);
    network.configure("node1", |config| config + "\n[access_log]\npath = 'access.log'\n");
    network.ok_all(&["network up --detach", "tx put salary 5000"]);
    open_accounts(&network);
    let start = network.read_text("node1/access.log").lines().count();
    network.run("get holiday").fails(4, "not_found");
    network.ok("scan holidays/");
    network.run("get nobody --namespace cash.balance").fails(4, "not_found");
    let log = network.read_text("node1/access.log");
    let lines = log.lines().skip(start).map(|line| serde_json::from_str::<Value>(line).unwrap());
    let scans = lines.filter(|line| {
        line["operation"] == "scan"
            && ["default", "cash.balance"].contains(&text(&line["target"]["namespace"]).as_str())
    });
    assert_eq!(Vec::from_iter(scans.map(|line| line["target"]["prefix"].clone())), ["holidays/"], "{log}");
}
