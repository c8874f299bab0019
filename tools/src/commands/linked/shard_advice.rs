//! The command that gives the newest ring to a shard which has missed or forgotten it.

use std::path::{Path, PathBuf};

use quipu_client::linked::Shards;
use quipu_client::plan::shell_word;
use quipu_crypto::id::NetworkId;
use quipu_ledger::shard::Ring;

use crate::args::GlobalArgs;
use crate::rpc::shard_set::ShardSet;
use crate::session::genesis_of;
use crate::session::ledgers::shard_dirs;

/// `rings` has the ring that each shard has approved. `None` if no current shard has an older one than `shards`.
///
/// Adding a current shard, or removing a former one, changes no ring: it only has the newest one approved everywhere.
pub(super) fn catch_up_command(shards: &Shards, rings: &[(NetworkId, &Ring)], global: &GlobalArgs) -> Option<String> {
    let newest = shards.ring();
    let (_, old) =
        rings.iter().find(|(network, ring)| newest.ledgers.contains(network) && ring.epoch < newest.epoch)?;
    let given = global.network.as_deref()?;
    let mut current: Vec<(PathBuf, NetworkId)> = Vec::new();
    for path in shard_dirs(given).into_iter().chain([given.to_owned()]) {
        let network = genesis_of(&global.for_ledger(&path)).ok().map(|genesis| genesis.network_id());
        current.extend(network.filter(|it| newest.ledgers.contains(it)).map(|network| (path, network)));
    }
    let removed = newest.former.last().filter(|network| old.ledgers.contains(network));
    let added = current.iter().find(|(_, network)| !old.ledgers.contains(network));
    let ledgers = shards.ledgers();
    let change = match (removed, added.or(current.first())) {
        (Some(network), _) => format!("remove {}", shell_word(&ledgers.name(*network))),
        (None, Some((path, _))) => format!("add {}", path_word(path)),
        // The given ledger is not a current shard, so it is a former one.
        (None, None) => format!("remove {}", shell_word(&ledgers.first().name)),
    };
    Some(format!("quipu shard {change} --namespace {} --network {}", shards.namespace(), path_word(given)))
}

/// A warning with the [command](catch_up_command) and these further `options`, if a shard of `set` has an older ring.
pub(super) fn old_ring_warning(shards: &Shards, set: &ShardSet, options: &str, global: &GlobalArgs) -> Option<String> {
    let namespace = shards.namespace();
    let rings = set.responding().filter_map(|shard| Some((shard.network(), &shard.parts.get(namespace)?.0)));
    let command = catch_up_command(shards, &Vec::from_iter(rings), global)?;
    Some(format!("a shard has an older ring of {namespace}; to give it the current one, run `{command}{options}`"))
}

/// A path as one word of a command.
pub(super) fn path_word(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}
