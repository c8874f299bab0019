//! State proofs: fetching one for `get` and `scan`, and verifying one offline with `proof verify`.
//!
//! A node's response is used only after it has been verified locally and found to match the query. Only proven data is
//! printed.

pub(super) mod balance;
pub(super) mod disclosure;
mod period;
mod sharded;

use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quipu_client::At;
use quipu_client::linked::{Backoff, Ledger};
use quipu_client::protocol::{Consistency, Entry, RequestBody, ResponseBody};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::block::Block;
use quipu_ledger::display::escape_inline;
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::{StateProof, StateProofError, StateQuery, VerifiedState};
use quipu_ledger::shard::{SHARD_PROOF_VERSION, ShardRecord};
use quipu_ledger::system::system_key;
use quipu_ledger::time_proof::TimeProof;
use quipu_node::api::http::view::EntryView;
use quipu_node::clock;
use serde_json::{Value, json};

use self::balance::{BALANCE_PROOF_VERSION, MAX_BALANCE_PROOF_BYTES};
use self::disclosure::Disclosure;
use self::period::{Period, time_proof_of};
use crate::args::ReadArgs;
use crate::error::CliError;
use crate::input;
use crate::output::format::{bytes_json, read_block_ref, read_duration, with_fields};
use crate::output::{Output, atomic_file};
use crate::rpc::certification;
use crate::rpc::certification::{ProofResult, VerifyPolicyArgs, verification_error};
use crate::session::offline::OfflineArgs;
use crate::session::{Session, unexpected_response};

/// Verify state proofs, which prove a key's value or its absence to third parties.
#[derive(Debug, Subcommand)]
pub(crate) enum ProofCommand {
    /// Verify a state proof offline.
    ///
    /// Checks a file written by `quipu get`, `scan` or `asset balance` with --proof --out, using only the genesis. Prints the
    /// proven keys and values or the balance, their height, and who signed the proof. Exits with code 3 if it is invalid.
    /// The proof of a sharded key needs the genesis of its shard, and also proves that this shard had the key's bucket.
    Verify(Verify),
}

/// Verify a proof using only the genesis, and show what it proves and who signed it.
#[derive(Args, Debug)]
pub(crate) struct Verify {
    /// The file that proves when the state held. Exits with 3 if it is invalid. The default is the proof's name with
    /// `.time` appended, which is used if it is valid.
    #[arg(long, value_name = "FILE")]
    time_proof: Option<PathBuf>,
    #[command(flatten)]
    offline: OfflineArgs,
    #[command(flatten)]
    demanded: VerifyPolicyArgs,
}

/// Options for reading with a proof.
#[derive(Args, Clone, Debug)]
pub(crate) struct ProofArgs {
    /// Do not trust the responding node: accept the result only with a proof signed by a quorum of the voters.
    #[arg(long)]
    pub(crate) proof: bool,
    /// Write the proof to a file, for `quipu proof verify`. It also shows neighbouring keys, and hashes of other
    /// values. If --at is a time, the proof of that time goes into the file's name with `.time` appended.
    #[arg(long, value_name = "FILE", requires = "proof")]
    pub(crate) out: Option<PathBuf>,
    /// Prove the voter set starting from this trusted block. Verifiers must pass the same block with --trust.
    #[arg(long, value_name = "HEIGHT:HASH", value_parser = read_block_ref, requires = "proof")]
    trust: Option<(Height, Hash)>,
    /// Require a state certified at most this long ago, by this machine's clock, so that a node cannot hide later
    /// changes (default: no limit). An idle network is asked for a fresh block.
    #[arg(long, value_name = "TIME", value_parser = read_duration, requires = "proof")]
    pub(crate) max_age: Option<Duration>,
    /// If the user has asked for the state at a time: the proof must be of the last block before this one.
    #[arg(skip)]
    before: Option<TimeMs>,
}

/// The verified result of a read, with details of its proof.
pub(crate) struct ProvenRead {
    pub(crate) state: VerifiedState,
    /// The shard that has proven it, if the namespace is sharded.
    pub(crate) shard: Option<Ledger>,
    /// Where [`Self::save`] writes the proof.
    file: Option<PathBuf>,
    bytes: Vec<u8>,
    disclosure: Disclosure,
    period: Option<Period>,
    /// Why the time that the user has asked for is not proven.
    time_warning: Option<String>,
    /// Where [`Self::save`] has written the time proof.
    time_file: Option<PathBuf>,
}

impl ProofCommand {
    pub(crate) fn run(&self, output: Output) -> Result<(), CliError> {
        let Self::Verify(command) = self;
        command.run(output)
    }
}

impl Verify {
    fn run(&self, output: Output) -> Result<(), CliError> {
        let (state, json, text) =
            (self.offline).verify(MAX_BALANCE_PROOF_BYTES, |bytes, genesis| self.verify(bytes, &genesis.block()))?;
        let period = self.read_period(&state, output)?;
        let text = text + &period.as_ref().map(Period::line).unwrap_or_default();
        output.data(&with_fields(json, [("period", json!(period.as_ref().map(Period::view)))]), text)
    }

    fn read_period(&self, state: &VerifiedState, output: Output) -> Result<Option<Period>, CliError> {
        if let Some(file) = &self.time_proof {
            return Period::read(file, state).map(Some);
        }
        let beside = time_proof_of(&self.offline.file);
        // Nobody asked for this file, which may be left from another proof of the same name.
        let ignore = |error: &CliError| output.warn(format_args!("{}; this file is ignored", error.message));
        Ok(beside.is_file().then(|| Period::read(&beside, state).inspect_err(ignore).ok()).flatten())
    }

    /// Returns what the proof shows, also as JSON and as text.
    fn verify(&self, bytes: &[u8], genesis: &Block) -> Result<(VerifiedState, Value, String), CliError> {
        let source = self.offline.name();
        if bytes.first() == Some(&BALANCE_PROOF_VERSION) {
            let proven = balance::verify(bytes, genesis, &self.demanded.policy(), &source)?;
            let json = with_fields(state_json(&proven.state), [("balance", proven.json())]);
            let text = proven.text() + &certification::text_lines(&proven.state.certified);
            return Ok((proven.state, json, text));
        }
        if bytes.first() == Some(&SHARD_PROOF_VERSION) {
            let proven = sharded::verify(bytes, genesis, &self.demanded.policy(), &source)?;
            let network = genesis.header().network.to_string();
            let text = format!("{}\nshard         network {network}, which had the bucket", state_text(&proven));
            let json = with_fields(state_json(&proven), [("network", json!(network))]);
            return Ok((proven, json, text));
        }
        if TimeProof::decode(bytes).is_ok() {
            return Err(not_a_proof(&source, "it is a time proof").hint("verify the state proof that lies beside it"));
        }
        let proof = StateProof::decode(bytes).map_err(|error| not_a_proof(&source, error))?;
        let proven = proof
            .verify(genesis, &self.demanded.policy())
            .map_err(|error| verification_error(&source, "proof", &error))?;
        let is_present_key = matches!(proven.question, StateQuery::Key(_)) && !proven.entries.is_empty();
        if self.offline.is_directory() && !is_present_key {
            let network = genesis.header().network;
            let text = format!(
                "{source}: the proof is only about network {network}, and another ledger in the directory may have \
                 keys that it lacks"
            );
            return Err(CliError::verification("one_ledger", text)
                .hint("if the namespace is not sharded, pass the genesis file of that ledger with --genesis"));
        }
        let json = state_json(&proven);
        let text = state_text(&proven);
        Ok((proven, json, text))
    }
}

impl ProofArgs {
    /// The options for a read with this `--at`. If that is a time, they also prove that the state held then.
    pub(crate) fn at(&self, at: Option<At>) -> Self {
        let before = match at {
            Some(At::Before(time)) => Some(time),
            _ => None,
        };
        Self { before, ..self.clone() }
    }

    /// Fetches and verifies a proof for `query` at height `at`, or for the latest state. Waits for a certificate if
    /// necessary. The caller must save it.
    pub(crate) async fn fetch_proof(
        &self,
        session: &Session,
        read_args: &ReadArgs,
        query: &StateQuery,
        at: Option<Height>,
        limit: u32,
    ) -> Result<ProvenRead, CliError> {
        let consistency = read_args.consistency.into();
        let (state, bytes) = self.fetch_unsaved(session, consistency, query, at, limit).await?;
        // One shard lacks most keys, so a node that hides the ring could pass off a key as absent.
        let unproven = match query {
            StateQuery::Key(_) => Some(&read_args.namespace).filter(|_| state.entries.is_empty()),
            StateQuery::Prefix { namespace, .. } => Some(namespace),
        };
        if let Some(namespace) = unproven {
            let (sharding, _) = self.fetch_shard_record(session, consistency, namespace, state.height).await?;
            if sharding.entries.iter().any(|it| ShardRecord::decode(&it.value).is_ok()) {
                return Err(invalid_response("the namespace is sharded, but the node did not say so"));
            }
        }
        let disclosure = Disclosure::of(&[&StateProof::decode(&bytes)?]);
        Ok(self.complete(session, state, bytes, disclosure).await)
    }

    /// Proves which buckets of `namespace` the ledger had at `height`, or that it was no shard. `--max-age` does not
    /// apply, because `height` is that of another proof, whose age has been checked.
    async fn fetch_shard_record(
        &self,
        session: &Session,
        consistency: Consistency,
        namespace: &Namespace,
        height: Height,
    ) -> Result<(VerifiedState, Vec<u8>), CliError> {
        let record = StateQuery::Key(system_key(&ShardRecord::key(namespace)));
        let any_age = Self { max_age: None, before: None, ..self.clone() };
        any_age.fetch_unsaved(session, consistency, &record, Some(height), 1).await
    }

    /// Like [`Self::fetch_proof`], but returns only what is proven and the proof's bytes.
    async fn fetch_unsaved(
        &self,
        session: &Session,
        consistency: Consistency,
        query: &StateQuery,
        at: Option<Height>,
        limit: u32,
    ) -> Result<(VerifiedState, Vec<u8>), CliError> {
        session.require_state_proofs()?;
        let request = RequestBody::ProveState {
            question: query.clone(),
            at,
            since: self.trust.map(|(height, _)| height),
            limit,
            consistency,
        };
        let subject = at.map_or_else(|| "the state".to_owned(), |at| format!("block {at}"));
        let timeout = session.read_timeout();
        let fetch = async |timeout| match certification::request_certified(session, request.clone(), timeout, &subject)
            .await?
        {
            ResponseBody::StateProof { proof } => self.verify(session, proof.into_vec(), at.is_none()),
            ResponseBody::NotFound { height } => Err(not_executed_error(&subject, height)),
            other => Err(unexpected_response(&other)),
        };
        // A fresh block does not make the state at a fixed height any more recent.
        let max_age = self.max_age.filter(|_| at.is_none());
        // Only a later block shows that nothing was written until the time, and an idle chain has none.
        let past_time = self.before.filter(|time| at.is_some() && *time <= clock::wall());
        if let Some(time) = past_time
            && Some(session.reader().height(consistency).await?) == at
        {
            certification::request_recent_block(session, time, timeout).await;
        }
        let mut backoff = Backoff::new(timeout.div_f32(2.0));
        loop {
            let (state, bytes) = certification::fetch_fresh(session, max_age, timeout, &fetch)
                .await?
                .map_err(|error| verification_error("the node's response", "proof", &error))?;
            if state.question != *query || at.is_some_and(|at| at != state.height) {
                return Err(invalid_response(&format!("it proves a different query: {state}")));
            }
            match past_time.filter(|_| state.certified.block.height <= state.height) {
                Some(time) if backoff.wait().await => {
                    certification::request_recent_block(session, time, backoff.remaining()).await;
                }
                _ => return Ok((state, bytes)),
            }
        }
    }

    /// Adds the proof of the time, if the user has given one. The state is proven even if its time is not.
    async fn complete(
        &self,
        session: &Session,
        state: VerifiedState,
        bytes: Vec<u8>,
        disclosure: Disclosure,
    ) -> ProvenRead {
        let (period, problem) = match self.before {
            None => (None, None),
            Some(time) => match Box::pin(Period::fetch(session, &state)).await {
                Ok(period) if period.is_last_before(time) => (Some(period), None),
                Ok(period) => (Some(period), Some("its period does not include that time".to_owned())),
                Err(error) => (None, Some(error.message)),
            },
        };
        let time_warning = problem.map(|problem| {
            format!(
                "the proof shows the state after block {}, but not that this was the last block at that time: \
                 {problem}",
                state.height
            )
        });
        let file = self.out.clone();
        ProvenRead { state, shard: None, file, bytes, disclosure, period, time_warning, time_file: None }
    }

    /// Verifies a node's proof. `is_latest` says that the user has named no height.
    fn verify(
        &self,
        session: &Session,
        bytes: Vec<u8>,
        is_latest: bool,
    ) -> Result<ProofResult<(VerifiedState, Vec<u8>)>, CliError> {
        let mut proof = StateProof::decode(&bytes)
            .map_err(|error| invalid_response(&format!("it is not a state proof: {error}")))?;
        let genesis = session.genesis.block();
        let policy = certification::verify_policy(self.trust, self.max_age);
        let verdict = proof.verify(&genesis, &policy);
        // The proof may be of a fixed height, which --max-age refuses. It also holds for the newest height that its
        // certificate covers, unless one of its keys has changed in between.
        if is_latest
            && matches!(verdict, Err(StateProofError::Past(_)))
            && let Ok(certified) = proof.certification.verify(&genesis, self.trust)
        {
            proof.height = certified.same_state_to;
            if let Ok(state) = proof.verify(&genesis, &policy) {
                return Ok(Ok((state, proof.encode())));
            }
        }
        Ok(verdict.map(|state| (state, bytes)))
    }
}

/// The error for a read at a height that has not been executed yet.
pub(crate) fn not_executed_error(subject: &str, last: Height) -> CliError {
    let text = format!("{subject} is not executed yet; the last executed block is {last}");
    CliError::not_found(text).hint("`quipu block show` shows the last executed height")
}

impl ProvenRead {
    /// Writes the proof to the file of `--out`, if that was given, and warns of what it shows and does not show.
    pub(crate) fn save(&mut self, output: Output) -> Result<(), CliError> {
        output.warn_all(&self.time_warning);
        let Some(path) = &self.file else { return Ok(()) };
        atomic_file::write(path, &self.bytes)?;
        output.warn(format_args!(
            "{}. To prove a present value and nothing else, use `quipu get --receipt` or \
             `quipu asset balance --receipt`",
            self.disclosure.warning(&input::name(path))
        ));
        if !atomic_file::allows_side_file(path) {
            output.warn_all(self.period.as_ref().map(|_| "the time proof was not saved, because --out is not a file"));
            return Ok(());
        }
        match Period::save(self.period.as_ref(), path) {
            Ok(file) => self.time_file = file,
            Err(error) => output
                .warn(format_args!("the time proof was not saved, so the file proves no period: {}", error.message)),
        }
        Ok(())
    }

    /// The `proof` field in the JSON output of a read.
    pub(crate) fn json(&self) -> Value {
        let height = json!({"height": self.state.height.to_string(), "bytes": self.bytes.len().to_string()});
        let height = certification::with_shard_network(height, self.shard.as_ref());
        let file = self.file.as_ref().map(|file| file.display().to_string());
        let time_file = self.time_file.as_ref().map(|file| file.display().to_string());
        let period = self.period.as_ref().map(Period::view);
        let files = [("file", json!(file)), ("period", json!(period)), ("time_proof", json!(time_file))];
        with_fields(with_fields(height, files), certification::json_fields(&self.state.certified))
    }

    /// The note on standard error that says what was proven.
    pub(crate) fn note(&self) -> String {
        let shard = self.shard.as_ref().map(certification::shard_line).unwrap_or_default();
        format!("proven        {}{}{shard}", self.state, self.further_lines())
    }

    /// The lines with the period and the saved files, each after a line break.
    pub(crate) fn further_lines(&self) -> String {
        let period = self.period.as_ref().map(Period::line);
        let file = self.file.as_ref().map(|file| format!("\nproof         {}", file.display()));
        let time_file = (self.time_file.as_ref())
            .map(|file| format!("\ntime proof    {}; keep it beside the proof to prove the period", file.display()));
        [period, file, time_file].into_iter().flatten().collect()
    }
}

fn not_a_proof(source: &str, error: impl Display) -> CliError {
    false_proof(format_args!("{source}: not a state proof: {error}"))
}

fn false_proof(message: impl Display) -> CliError {
    CliError::verification("false_proof", message)
        .hint("do not rely on it; get it again with `quipu get --proof --out`")
}

fn invalid_response(text: &str) -> CliError {
    CliError::general("protocol", format!("the node sent an invalid response: {text}")).hint("ask another node")
}

fn state_json(proven: &VerifiedState) -> Value {
    let (namespace, query) = match &proven.question {
        StateQuery::Key(key) => (key.namespace(), json!({"key": bytes_json(key.key())})),
        StateQuery::Prefix { namespace, prefix, after } => {
            let after = after.as_ref().map(|after| bytes_json(after));
            (namespace.as_str(), json!({"prefix": bytes_json(prefix), "after": after}))
        }
    };
    let entries = proven.entries.iter().cloned().map(Entry::from);
    let json = json!({
        "height": proven.height.to_string(),
        "asked": with_fields(query, [("namespace", json!(namespace))]),
        "entries": entries.map(|entry| EntryView::new(namespace, &entry)).collect::<Vec<_>>(),
        "next": proven.next.as_ref().map(|next| bytes_json(next)),
    });
    with_fields(json, certification::json_fields(&proven.certified))
}

fn state_text(proven: &VerifiedState) -> String {
    let mut text = format!("proven        {proven}");
    if matches!(proven.question, StateQuery::Prefix { .. }) {
        for entry in &proven.entries {
            let key = escape_inline(&entry.key);
            let value = escape_inline(&entry.value);
            text.push_str(&format!("\nentry         {key}\t{value}"));
        }
    }
    text + &certification::text_lines(&proven.certified)
}
