//! The runner of the `quipu` command.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::{Runner, bytes, read_result, stream_result};
use crate::run::{Rows as _, quipu_json, text, words};

pub(super) struct CommandLine {
    /// The folder of the network and the keys.
    pub(super) dir: PathBuf,
    /// The folder of its first ledger, because a watch is of one ledger.
    pub(super) first: PathBuf,
}

impl CommandLine {
    fn arguments(&self, step: &Value) -> Vec<String> {
        let hex = |name: &str| hex::encode(bytes(&step[name]));
        let file = |content: Vec<u8>| {
            fs::write(self.dir.join("input"), content).unwrap();
            "input"
        };
        let vault = "--vault vault --identity our.age";
        let kind = step["do"].as_str().unwrap();
        let line = match kind {
            "apply" => format!("tx apply {}", file(step["operations"].to_string().into())),
            "instruct" => format!("tx apply {}", file(json!([step["instruction"]]).to_string().into())),
            "get" | "history" => format!("{kind} --hex {}", hex("key")),
            "scan" => {
                format!("scan --hex {}{}", hex("prefix"), if step["reverse"] == true { " --reverse" } else { "" })
            }
            "balance" | "statement" => {
                format!("asset {kind} {} --asset {}", text(&step["account"]), text(&step["asset"]))
            }
            "watch" | "payments" => format!("watch --once --from {}", text(&step["from"])),
            "private_put" => format!("private put {vault} --value-file {}", file(bytes(&step["value"]))),
            "private_get" => format!("private get {vault}"),
            "private_erase" => format!("private erase {vault}"),
            _ => panic!("unknown step {step}"),
        };
        let network = if step["count"].is_null() { &self.dir } else { &self.first };
        let line = format!("{line} --network {} --key {}.key", network.display(), text(&step["as"]));
        let mut arguments = Vec::from_iter(words(&line).into_iter().map(str::to_owned));
        let options = ["namespace", "at", "since", "until", "memo"].into_iter().filter(|_| !line.starts_with("watch"));
        arguments.extend(options.filter_map(|name| Some(format!("--{name}={}", step[name].as_str()?))));
        arguments.extend(step["key"].as_str().filter(|_| kind.starts_with("private_")).map(str::to_owned));
        arguments
    }
}

impl Runner for CommandLine {
    fn run(&mut self, step: &Value) -> Value {
        let arguments = self.arguments(step);
        let output = quipu_json(&self.dir, &Vec::from_iter(arguments.iter().map(String::as_str)));
        let parse =
            |text: &str| Vec::from_iter(text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
        let printed = parse(&output.out);
        let reported = parse(&output.err);
        let warnings = printed.iter().chain(&reported).filter_map(|it| it["warnings"].as_array()).flatten();
        let warnings = Vec::from_iter(warnings);
        let error = reported.iter().find_map(|it| it.get("error")).unwrap_or(&Value::Null);
        let result = match error["detail"].as_str().or(error["code"].as_str()) {
            None if step["count"].is_null() => read_result(step, &printed[0]),
            None => stream_result(step, printed.iter().flat_map(|block| block["transaction_details"].rows().to_vec())),
            // The command exits with an error where the other surfaces return nothing.
            Some("not_found") if step["do"] != "private_erase" => read_result(step, &Value::Null),
            Some(code) => {
                let code = if code == "usage" { "invalid_request" } else { code };
                return json!({"error": code, "message": error["message"], "warnings": warnings});
            }
        };
        json!({"result": result, "warnings": warnings})
    }
}
