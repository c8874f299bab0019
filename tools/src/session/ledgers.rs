//! A subcommand's connections to several ledgers: the one of `--network`, those of `--ledger`, and those that their
//! links lead to.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_client::linked::{Ledger, Ledgers, LinkedError};
use quipu_client::rules::RulesError;
use quipu_client::{ClientError, ReadBudget, ReadError, SeedNode, WriteError};
use quipu_crypto::id::NetworkId;
use quipu_genesis::{Genesis, GenesisDocument};
use quipu_ledger::display::escape_inline;
use quipu_ledger::link::Contact;
use quipu_ledger::policy::Detail;

use super::keys::{SharedKey, load_signer};
use super::{CLIENT_KEY_FILE, GENESIS_FILE, Session, block_on, cache_dir, genesis_of, key_of};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};

/// The name in the genesis of a development network, unless that is a shard.
pub(crate) const DEVELOPMENT_NAME: &str = "development";

/// Options of the commands that work on several ledgers.
#[derive(Args, Clone, Debug)]
pub(crate) struct LedgerArgs {
    /// Another ledger: a directory of `network up`, whose client.key is then used for it, or a genesis file. Can be
    /// repeated. Ledgers that are not given are reached through the links of those that are.
    #[arg(long = "ledger", value_name = "DIR|FILE")]
    others: Vec<PathBuf>,
    /// The key file or agent:KEY for the ledger of this name, if it is not that of --key. Can be repeated.
    #[arg(long = "ledger-key", value_name = "NAME=FILE", value_parser = read_named_path)]
    keys: Vec<(String, PathBuf)>,
    #[command(flatten)]
    pub(crate) identity: IdentityArgs,
}

fn read_named_path(text: &str) -> Result<(String, PathBuf), &'static str> {
    let (name, path) = text.split_once('=').ok_or("write the ledger's name, `=` and the key file")?;
    Ok((name.to_owned(), path.into()))
}

impl From<IdentityArgs> for LedgerArgs {
    fn from(identity: IdentityArgs) -> Self {
        let others = Vec::new();
        let keys = Vec::new();
        Self { others, keys, identity }
    }
}

/// The directory of the shard with this number, from 1, in a sharded development network.
pub(crate) fn shard_dir(root: &Path, number: usize) -> PathBuf {
    root.join(format!("shard{number}"))
}

/// The directories of the shards in `root`. Empty unless it is a sharded development network.
pub(crate) fn shard_dirs(root: &Path) -> Vec<PathBuf> {
    let dirs = (1..).map(|number| shard_dir(root, number));
    dirs.take_while(|dir| dir.join(GENESIS_FILE).is_file()).collect()
}

impl LedgerArgs {
    /// These options, as if `paths` had been given with `--ledger`.
    pub(crate) fn with_ledgers(mut self, paths: &[PathBuf]) -> Self {
        self.others.extend_from_slice(paths);
        self
    }

    /// These options as the words of another command.
    pub(crate) fn words(&self) -> Vec<String> {
        let mut words = Vec::new();
        for path in &self.others {
            words.extend(["--ledger".to_owned(), path.display().to_string()]);
        }
        for (name, file) in &self.keys {
            words.extend(["--ledger-key".to_owned(), format!("{name}={}", file.display())]);
        }
        if let Some(file) = self.identity.given() {
            words.extend(["--key".to_owned(), file.display().to_string()]);
        }
        words
    }

    /// The paths of `--network` and of `--ledger`.
    pub(crate) fn paths(&self, global: &GlobalArgs) -> Vec<PathBuf> {
        global.network.iter().chain(&self.others).cloned().collect()
    }

    /// The names of the ledgers at those paths. This contacts no node.
    pub(crate) fn names(&self, global: &GlobalArgs) -> Result<BTreeMap<NetworkId, String>, CliError> {
        let name = |path: PathBuf| {
            let genesis = genesis_of(&global.for_ledger(&path))?;
            Ok((genesis.network_id(), ledger_name(Some(&path), &genesis)))
        };
        self.paths(global).into_iter().map(name).collect()
    }

    /// Opens the ledgers, runs `work` on a new runtime, and closes them. `timeout` is that of each request, unless
    /// `--timeout` is given.
    pub(crate) fn run<T>(
        &self,
        global: &GlobalArgs,
        timeout: Duration,
        work: impl AsyncFnOnce(&Ledgers) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let ledgers = self.open(global, global.timeout.unwrap_or(timeout))?;
        block_on(async {
            let result = work(&ledgers).await;
            ledgers.close().await;
            let known = Vec::from_iter(ledgers.known().into_iter().map(|ledger| ledger.name));
            match (result, self.keys.iter().find(|(name, _)| !known.contains(name))) {
                (Err(error), Some((name, _))) if error.code == "stranger" => Err(error.hint(format!(
                    "--ledger-key names '{}', but the ledgers are {}",
                    escape_inline(name.as_bytes()),
                    known.join(", ")
                ))),
                (result, _) => result,
            }
        })
    }

    fn open(&self, global: &GlobalArgs, timeout: Duration) -> Result<Ledgers, CliError> {
        let session = Session::open(global, &self.identity)?;
        let mut ledgers = session.ledgers(global, timeout);
        for (name, file) in &self.keys {
            ledgers = ledgers.with_signer(name, load_signer(global, file)?);
        }
        for path in &self.others {
            let other = global.for_ledger(path);
            let genesis = genesis_of(&other)?;
            let name = ledger_name(Some(path), &genesis);
            let key = self.keys.iter().find(|(given, _)| *given == name).map(|(_, file)| file.clone());
            let key = key_of(&other, &IdentityArgs { key }, CLIENT_KEY_FILE)?;
            // The key of `--connect-key` stands in only for that of `--key`: another ledger may not know it.
            let (connection_key, key) = match key.filter(|key| key.public() != session.key.public()) {
                Some(key) => (key.clone(), key),
                None => (session.connection_key(), session.key.clone()),
            };
            let opened = session.connect_other(genesis, Vec::new(), &connection_key)?;
            ledgers.add(opened.with_budget(other.read_budget.clone()).signing_with(key).ledger(&other, timeout));
        }
        Ok(ledgers)
    }
}

impl GlobalArgs {
    /// These options for another ledger, which `--contact` does not name first.
    pub(crate) fn for_ledger(&self, path: &Path) -> Self {
        let read_budget = self.read_budget.as_ref().map(ReadBudget::separate);
        Self { network: Some(path.to_owned()), contacts: Vec::new(), read_budget, ..self.clone() }
    }
}

impl Session {
    /// The session's network as one ledger among several. It shares the session's connections.
    pub(crate) fn ledger(&self, global: &GlobalArgs, timeout: Duration) -> Ledger {
        let mut ledger = self.unnamed_ledger(timeout);
        ledger.name = ledger_name(global.network.as_deref(), &self.genesis);
        ledger
    }

    /// Like [`Self::ledger`], for reads whose output does not name a development network after its directory.
    pub(crate) fn unnamed_ledger(&self, timeout: Duration) -> Ledger {
        Ledger::new_with(self.genesis.clone(), self.client.clone(), self.key.clone(), timeout)
    }

    /// The session's network, and the ledgers that its links lead to.
    pub(crate) fn ledgers(&self, global: &GlobalArgs, timeout: Duration) -> Ledgers {
        let ledgers = Ledgers::new(self.ledger(global, timeout));
        match cache_dir() {
            Some(dir) => ledgers.cached_in(&dir),
            None => ledgers,
        }
    }

    /// A session to another ledger. The nodes of its genesis or its link may all be gone, so this session's contacts are
    /// tried last.
    fn connect_other(&self, genesis: Genesis, contacts: Vec<SeedNode>, key: &SharedKey) -> Result<Self, CliError> {
        let last_resorts = [self.client.contacts(), &self.last_resorts].concat();
        Self { genesis, contacts, last_resorts, ..self.clone() }.reconnect(key)
    }

    /// A session with `key` to the ledger of a link. Fails unless the link has the genesis of `network`.
    pub(crate) fn linked(&self, network: NetworkId, contact: &Contact, key: &SharedKey) -> Result<Self, CliError> {
        let genesis = GenesisDocument::parse(&contact.genesis).ok().and_then(|document| document.validate().ok());
        let genesis = genesis.filter(|genesis| genesis.network_id() == network);
        let genesis = genesis.ok_or(LinkedError::UnknownLedger(network))?;
        let seed = |(key, address): &(_, String)| SeedNode::try_from(format!("{key}@{address}")).ok();
        let contacts = contact.nodes.iter().filter_map(seed).collect();
        let is_own = key.public() == self.key.public();
        let connection_key = if is_own { self.connection_key() } else { key.clone() };
        let session = self.connect_other(genesis, contacts, &connection_key)?;
        Ok(session.with_budget(self.client.read_budget().map(ReadBudget::separate)).signing_with(key.clone()))
    }

    /// A session that shares the connections of `ledger`.
    pub(crate) fn of_ledger(ledger: &Ledger, global: &GlobalArgs) -> Self {
        Self {
            genesis: Genesis::clone(&ledger.genesis),
            key: ledger.signer(),
            client: ledger.client.clone(),
            timeout: global.timeout,
            contacts: Vec::new(),
            last_resorts: Vec::new(),
        }
    }
}

/// What commands call a ledger: the name in its genesis or, for a development network, that of its directory.
pub(crate) fn ledger_name(path: Option<&Path>, genesis: &Genesis) -> String {
    let path = path.filter(|_| genesis.name() == DEVELOPMENT_NAME).and_then(|path| path.canonicalize().ok());
    let dir = path.as_deref().and_then(|path| if path.is_dir() { Some(path) } else { path.parent() });
    let name = dir.and_then(Path::file_name).and_then(|name| name.to_str());
    escape_inline(name.unwrap_or(genesis.name()).as_bytes())
}

/// The ledger with this name or network id, among those that were given and those that the first is linked to.
pub(crate) async fn find_ledger(ledgers: &Ledgers, name: &str) -> Result<Ledger, CliError> {
    if let Ok(network) = name.parse() {
        return Ok(ledgers.get(NetworkId(network)).await?);
    }
    let named = || Vec::from_iter(ledgers.known().into_iter().filter(|ledger| ledger.name == name));
    if named().is_empty() {
        ledgers.add_linked(ledgers.first()).await?;
    }
    let names: Vec<String> = ledgers.known().into_iter().map(|ledger| ledger.name).collect();
    let name = escape_inline(name.as_bytes());
    match named().as_slice() {
        [ledger] => Ok(ledger.clone()),
        [] => Err(CliError::not_found(format!("there is no ledger '{name}'"))
            .hint(format!("these are known: {}; add another with --ledger", names.join(", ")))),
        _ => Err(CliError::usage(format!("several ledgers are named '{name}'"))
            .hint("give the network id instead, which `quipu link list` shows")),
    }
}

impl From<RulesError> for CliError {
    fn from(error: RulesError) -> Self {
        match error {
            RulesError::Read(cause) => cause.into(),
            RulesError::UnknownSender(_) => Self::new(ExitKind::Rejected, "unknown_member", error),
            RulesError::OtherShard(..) => {
                Self::new(ExitKind::Rejected, "read_on_other_shard", error).detail(Some(Detail::UndeclaredRead))
            }
            RulesError::PlainValue(_) => Self::new(ExitKind::Rejected, "plain_value", error),
            RulesError::WouldFail { reason, detail, ref rule, .. } => {
                let failure = Self::new(ExitKind::Rejected, reason.code(), &error).detail(detail);
                let Some(rule) = rule.as_deref() else { return failure };
                let text = format!("{}: {rule}", RulesError::NOT_SENT);
                failure.with_message(text).hint("`quipu rules try` shows why a rule refuses").rule(Some(rule))
            }
            RulesError::UnknownTransaction(_) => Self::not_found(error),
            RulesError::HistoryUnavailable(_) => Self::new(ExitKind::Unavailable, "not_known_here", error),
            _ => Self::general("rules", error),
        }
    }
}

impl From<LinkedError> for CliError {
    fn from(error: LinkedError) -> Self {
        let message = error.to_string();
        let detail = error.detail();
        let rule = error.rule().cloned();
        let with = |exit, code: &'static str, hint: &str| {
            Self::new(exit, code, &message).hint(hint).detail(detail).rule(rule.as_ref())
        };
        match error {
            LinkedError::Read(_, ReadError::Client(ClientError::Refused { .. })) => with(
                ExitKind::Rejected,
                "stranger",
                "the key has been revoked or replaced there, or was never a member's; pass the key of one of its \
                 members with --ledger-key NAME=FILE, or its directory with --ledger",
            ),
            LinkedError::Read(_, cause) | LinkedError::Write(_, WriteError::Request(cause)) => match cause {
                ReadError::Client(_) | ReadError::Unavailable(_) => Self::from(cause).with_message(message),
                _ => Self::general("protocol", message),
            },
            LinkedError::Write(_, WriteError::Rejected(rejection)) => Self::from(rejection).with_message(message),
            LinkedError::Write(_, WriteError::Failed { reason, .. } | WriteError::RuleFailed { reason, .. }) => {
                with(ExitKind::Rejected, reason.code(), "")
            }
            LinkedError::Write(_, WriteError::Signer(cause)) => Self::from(cause).with_message(message),
            LinkedError::Write(_, WriteError::Unsigned(_)) | LinkedError::TooLarge => Self::usage(message),
            LinkedError::Intent(_) => Self::usage(message)
                .hint("split the transaction, or give its keys a common {tag} to keep them on one shard"),
            LinkedError::UnknownLedger(_) => {
                with(ExitKind::NotFound, "not_found", "pass its genesis file with --ledger")
            }
            LinkedError::NotUpgraded(..) => {
                with(ExitKind::Rejected, "not_upgraded", "run `quipu network upgrade` there")
            }
            LinkedError::NotLinked(..) => Self::refused(Detail::NotLinked, message)
                .hint("its administrators must approve the link with `quipu link add`"),
            LinkedError::LinkStopped(..) => with(
                ExitKind::Rejected,
                "link_stopped",
                "its administrators must review the other ledger, and approve the link again with `quipu link add`",
            ),
            LinkedError::RingsDiffer(..) => Self::refused(Detail::NotPlanned, message)
                .hint("repeat `quipu shard add` or `quipu shard remove` with the administrators of every shard"),
            LinkedError::Rules(_, cause) | LinkedError::Write(_, WriteError::Rules(cause)) => {
                Self::from(cause).with_message(message)
            }
            LinkedError::RulesDiffer(..) => with(
                ExitKind::Rejected,
                "rules_differ",
                "give all shards the same rules with `quipu rules set`, then run `quipu shard move`",
            ),
            LinkedError::NotJoined(_) => with(
                ExitKind::Unavailable,
                "wrong_shard",
                "send the remaining requests of `quipu shard init` or `quipu shard add`, or repeat that command",
            ),
            LinkedError::RolledBack(name, _) => with(
                ExitKind::Failure,
                "rolled_back",
                &format!(
                    "rebuild that shard from a copy that is newer than its last move or, if there is none, run \
                     `quipu shard repair {name}`"
                ),
            ),
            LinkedError::LostBuckets(name, _) => with(
                ExitKind::Failure,
                "lost_buckets",
                &format!(
                    "rebuild that shard from a copy that is newer than its last move or, if there is none, run \
                     `quipu shard repair {name}`, which fetches the keys again as they were handed over"
                ),
            ),
            LinkedError::KeyCameBack(..) => with(
                ExitKind::Failure,
                "key_came_back",
                "run `quipu shard move` with a --key that may delete it, or first delete or overwrite it yourself",
            ),
            LinkedError::NotRolledBack(_) => with(
                ExitKind::Failure,
                "not_rolled_back",
                "nothing was changed; `quipu shard list` names a restored shard if the --network knows all shards",
            ),
            LinkedError::CannotGiveUp(..) => with(
                ExitKind::Failure,
                "cannot_give_up",
                "nothing was changed; rebuild that shard from a copy that is newer than its last move",
            ),
            LinkedError::NotProven(_, quipu_client::ProofError::Invalid(_)) => {
                Self::verification("false_proof", message)
            }
            LinkedError::RecordChanged(_) => with(ExitKind::Unavailable, "unresolved", "repeat the command"),
            LinkedError::Aborted(..) | LinkedError::RuleFailed(..) => with(ExitKind::Rejected, "aborted", ""),
            LinkedError::InDoubt(_, Some(cause)) if cause.is_permanent() => {
                let remedy = Self::from(*cause).hint;
                let hint =
                    format!("{remedy}; then `quipu relay --once` finishes the intent, which may still be committed");
                Self::new(ExitKind::Unavailable, "in_doubt", message).hint(hint.trim_start_matches("; then "))
            }
            LinkedError::InDoubt(..) => with(
                ExitKind::Unavailable,
                "in_doubt",
                "it may still be committed, and its keys stay locked until then; `quipu relay --once` finishes it",
            ),
            LinkedError::NotServed => with(
                ExitKind::Unavailable,
                "wrong_shard",
                "`quipu shard list` names the cause: a shard that is down, an interrupted move, which `quipu shard move` \
                 resumes, or a restored shard, which needs `quipu shard repair`",
            ),
            _ => with(ExitKind::Unavailable, "unresolved", "check the nodes with `quipu network status`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_client::rules::RuleRefusal;
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::TransactionId;
    use quipu_ledger::intent::IntentId;
    use quipu_ledger::result::Outcome;
    use quipu_ledger::rule_list::DetailText;

    use super::*;

    #[test]
    fn a_write_or_an_intent_that_a_rule_refuses_is_rejected_with_that_rule() {
        let hash = Hash::from_bytes([7; 32]);
        let reason = Detail::RuleFailed.reason(0);
        let text = DetailText::parse("rule_failed limit default").unwrap();
        let rule = Box::new(RuleRefusal::named_by(text, Outcome::Failed(reason), &[]).unwrap());
        let write = WriteError::RuleFailed { id: TransactionId(hash), reason, rule: rule.clone() };
        for (error, code) in [
            (LinkedError::Write("cash".to_owned(), write), "requirement_failed"),
            (LinkedError::RuleFailed(IntentId(hash), rule.clone()), "aborted"),
        ] {
            let error = CliError::from(error);
            assert_eq!((error.exit, &*error.code), (ExitKind::Rejected, code));
            assert_eq!((error.detail, error.rule), (Some(Detail::RuleFailed), Some(rule.clone())));
        }
    }
}
