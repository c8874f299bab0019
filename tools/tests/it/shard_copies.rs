//! The offline commands on copies of shards, and on the directory of a sharded network.

use std::process::Command;

use serde_json::json;

use crate::packages::source;
use crate::run::network::Network;
use crate::run::{number, said};

/// The stopped ledgers that `compatibility/levels-2-3.sh` describes. In addition, `released/LEDGER` has what
/// `quipu export LEDGER/archive --format parquet` of that release wrote for `east` and for the shards.
pub(crate) fn stopped_ledgers() -> Network {
    let network = Network::none();
    for name in ["format-2", "tables"] {
        let file = source(&format!("tools/tests/compatibility/fixtures/f71a5ca-levels-2-3/{name}.tar.gz"));
        said(Command::new("tar").arg("-xzf").arg(file).current_dir(network.dir())).expect(0);
    }
    network
}

#[test]
fn no_command_takes_a_shard_for_the_whole_network() {
    let net = stopped_ledgers();
    for line in ["verify net", "audit net", "import net --dir copy", "export net --out file", "backup verify net"] {
        let (_, message) = net.run(&format!("{line} --genesis genesis.toml")).expect(2).error();
        assert!(message.contains("sharded network"), "{line}: {message}");
    }
    for line in [
        "verify @/node1 --level headers",
        "audit @/archive",
        "import @/chain.export --dir @/copy",
        "export @/node1 --out @/file",
        "export @/archive --format parquet --out @/tables",
    ] {
        for (ledger, is_shard) in [("net/shard1", true), ("east", false)] {
            let line = format!("{line} --genesis @/genesis.toml").replace('@', ledger);
            assert_eq!(net.run_text(&line).expect(0).out.contains("one shard of several"), is_shard, "{line}");
        }
    }
    let alone = net.run_text("verify net/shard1/node1 --genesis genesis.toml").expect(0).out;
    assert!(alone.contains("shard2, a shard of 'default', is missing"), "{alone}");

    // The hint is a command that works, although these shards were stopped during a move.
    let hint = net.run_text("verify net --genesis genesis.toml").err;
    let shards = &net.ok(hint.split_once(": quipu ").unwrap().1.trim())["shards"][0];
    assert_eq!(number(&shards["served"]) + number(&shards["moving"]), 4096);
    assert_eq!(shards["not_given"], json!([]));
}
