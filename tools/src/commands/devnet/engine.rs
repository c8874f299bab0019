//! Sets `engine` in the `node.toml` of a development network's nodes, and leaves the rest of each file as it is.

use std::fs;

use clap::ValueEnum;
use quipu_client::protocol::OrderingEngine;
use quipu_node::config::{CONFIG_FILE, ConfigFile};
use toml::de::DeTable;

use super::paths::Devnet;
use crate::error::CliError;

/// The values of `--engine`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum EngineArg {
    Raft,
    Paxos,
    Bft,
}

impl From<EngineArg> for OrderingEngine {
    fn from(engine: EngineArg) -> Self {
        match engine {
            EngineArg::Raft => Self::Raft,
            EngineArg::Paxos => Self::Paxos,
            EngineArg::Bft => Self::Bft,
        }
    }
}

/// Writes `engine` to every node's configuration. If a file is invalid, none is changed. The BFT engine is set in
/// the genesis, so this only checks that `engine` agrees with that.
pub(super) fn configure(devnet: &Devnet, engine: OrderingEngine) -> Result<(), CliError> {
    let is_bft = devnet.genesis.is_bft();
    if is_bft != (engine == OrderingEngine::Bft) {
        let dir = devnet.dir.display();
        let with = if is_bft { "with" } else { "without" };
        let text = format!("the network in {dir} was founded {with} the BFT engine, so it cannot run {engine}");
        return Err(CliError::usage(text).hint("omit --engine, or choose another directory"));
    }
    if is_bft {
        return Ok(());
    }
    let mut changes = Vec::new();
    for node in &devnet.nodes {
        let invalid = |message: String| {
            CliError::general("config", message).hint("correct the file, then repeat the command; nothing was changed")
        };
        // This limits the file's size, and explains mistakes better than the parser does.
        ConfigFile::read(&node.dir).map_err(|error| invalid(error.to_string()))?;
        let path = node.dir.join(CONFIG_FILE);
        let old = fs::read_to_string(&path).map_err(|error| CliError::file(&path, "read", &error))?;
        let new = with_engine(&old, engine).map_err(|error| invalid(format!("{}: {error}", path.display())))?;
        if new != old {
            changes.push((node, new));
        }
    }
    changes.iter().try_for_each(|(node, text)| node.replace_config(text))
}

/// Replaces the value of the top-level key `engine`, or adds the key as the first line. It is not added for the default
/// engine, because older releases refuse a file that has it.
fn with_engine(text: &str, engine: OrderingEngine) -> Result<String, toml::de::Error> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let table = DeTable::parse(text)?;
    let Some(value) = table.get_ref().get("engine") else {
        return Ok(match engine {
            OrderingEngine::Raft => text.to_owned(),
            _ => format!("engine = \"{engine}\"\n{text}"),
        });
    };
    let mut text = text.to_owned();
    text.replace_range(value.span(), &format!("\"{engine}\""));
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_top_level_key_changes() {
        let set = |text| with_engine(text, OrderingEngine::Paxos).unwrap();
        assert_eq!(set("# Köln\r\n'engine'='raft' # ours\r\n"), "# Köln\r\n'engine'=\"paxos\" # ours\r\n");
        assert_eq!(
            set("\u{feff}# engine = 'raft'\n[a]\nengine = 1\n"),
            "engine = \"paxos\"\n# engine = 'raft'\n[a]\nengine = 1\n"
        );
    }

    #[test]
    fn the_default_engine_adds_no_key() {
        let set = |text| with_engine(text, OrderingEngine::Raft).unwrap();
        assert_eq!(set("max_clients = 1\n"), "max_clients = 1\n");
        assert_eq!(set("engine = 'paxos'\n"), "engine = \"raft\"\n");
    }
}
