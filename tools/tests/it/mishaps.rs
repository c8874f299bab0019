//! After a forced recovery, a restore or an operator's slip: no wrong answer, no false success, and a way out.
//! `operations::mishaps` tries these in a random order.

mod clients;
mod keys;
mod members;
mod recovery;
pub(crate) mod shards;
mod storage;

use quipu_genesis::NodeFile;

use crate::run::folder::Folder;

fn public_file(folder: &Folder, node: &str) -> NodeFile {
    NodeFile::read(&folder.path(&format!("{node}/node.pub.toml"))).unwrap()
}

fn contact(folder: &Folder, node: &str) -> String {
    let file = public_file(folder, node);
    format!("{}@{}", file.key, file.address)
}

/// The value that the HTTP API at `address` gives for `key`, which may have a query. `None` for any error.
pub(crate) fn value_at(address: &str, key: &str) -> Option<String> {
    let response = quipu_testkit::http::request(address, &format!("GET /v1/state/default/{key}"), &[], b"").ok()?;
    let answer: serde_json::Value = serde_json::from_str(&response.text()).ok()?;
    Some(answer["value"].as_str()?.to_owned())
}

/// Like [`value_at`], from the node's own state.
fn local_value(folder: &Folder, node: &str, key: &str) -> Option<String> {
    value_at(&public_file(folder, node).address, &format!("{key}?consistency=local"))
}
