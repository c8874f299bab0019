//! Keeps `scan`: the keys with a prefix, in order, a page at a time, and with `--proof` what shows that it is all true.

use clap::Args;
use quipu_crypto::id::Height;
use quipu_ledger::proof::Question;
use quipu_ledger::shown::in_line;
use quipu_node::client_protocol::{Answer, Call, Entry, MAX_PAGE_ENTRIES};
use serde_bytes::ByteBuf;
use serde_json::json;

use crate::cli::Global;
use crate::failure::Failure;
use crate::get::{Reading, entry_json};
use crate::output::Output;
use crate::proof::{Proven, Proving, not_yet};
use crate::session::{READ_TIMEOUT, Session, unexpected};
use crate::value::{bytes_json, read_bytes, with};

/// List the keys that start with a prefix, in order.
#[derive(Args, Debug)]
pub(crate) struct Scan {
    /// The key prefix (default: all keys).
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Maximum number of keys to return; at most 1000 with a proof.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Return only keys after this one; pass `next` from the previous page.
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Read the state as it was after the block at this height.
    #[arg(long, value_name = "HEIGHT")]
    at: Option<Height>,
    #[command(flatten)]
    proving: Proving,
    #[command(flatten)]
    reading: Reading,
}

/// What there is.
struct Found {
    entries: Vec<Entry>,
    /// Where to go on, if there is more.
    next: Option<Vec<u8>>,
    height: Height,
    proven: Option<Proven>,
}

impl Scan {
    pub(crate) fn run(&self, global: &Global, output: Output) -> Result<(), Failure> {
        let namespace = self.reading.namespace.as_str();
        let found = self.find(global)?;
        if output.is_json() {
            let entries = found.entries.iter().map(|entry| entry_json(namespace, entry));
            let next = found.next.as_ref().map(|key| bytes_json(key));
            let json =
                json!({"entries": entries.collect::<Vec<_>>(), "next": next, "height": found.height.to_string()});
            return output.line(match found.proven {
                Some(proven) => with(json, [("proof", proven.json())]),
                None => json,
            });
        }
        for entry in &found.entries {
            output.line(format_args!("{}\t{}", in_line(&entry.key), in_line(&entry.value)))?;
        }
        if let Some(proven) = &found.proven {
            output.note(proven.note());
        }
        if let Some(next) = &found.next {
            output.note(format_args!("there is more: --after '{}'", in_line(next)));
        }
        Ok(())
    }

    fn find(&self, global: &Global) -> Result<Found, Failure> {
        let read = |text: &String| read_bytes(text, self.reading.hex);
        let prefix = read(&self.prefix)?;
        let after = self.after.as_ref().map(read).transpose()?.map(ByteBuf::from);
        let session = Session::open(global, &self.reading.identity)?;
        if !self.proving.proof {
            return session.run(self.read(&session, global, &prefix, after));
        }
        let question = Question::Prefix {
            namespace: self.reading.namespace.clone(),
            prefix,
            after,
        };
        let asking = (&session, global, &self.reading);
        let proven = self.proving.ask(asking, &question, self.at, self.limit)?;
        Ok(Found {
            entries: proven.state.entries.iter().cloned().map(Entry::from).collect(),
            next: proven.state.next.clone(),
            height: proven.state.height,
            proven: Some(proven),
        })
    }

    /// What nodes say, page by page.
    async fn read(
        &self,
        session: &Session,
        global: &Global,
        prefix: &[u8],
        mut after: Option<ByteBuf>,
    ) -> Result<Found, Failure> {
        let wait = global.timeout.unwrap_or(READ_TIMEOUT);
        let mut entries = Vec::new();
        loop {
            let have = u32::try_from(entries.len()).unwrap_or(u32::MAX);
            let call = Call::Scan {
                namespace: self.reading.namespace.clone(),
                prefix: prefix.to_vec(),
                after: after.take(),
                at: self.at,
                limit: self.limit.saturating_sub(have).min(MAX_PAGE_ENTRIES),
                consistency: self.reading.consistency.into(),
            };
            match session.call(call, wait).await? {
                Answer::Entries {
                    entries: page,
                    next,
                    height,
                } => {
                    entries.extend(page);
                    after = next;
                    if after.is_none() || entries.len() >= usize::try_from(self.limit).unwrap_or(usize::MAX) {
                        return Ok(Found {
                            entries,
                            next: after.map(ByteBuf::into_vec),
                            height,
                            proven: None,
                        });
                    }
                }
                Answer::NotFound { height } => {
                    return Err(not_yet(&format!("block {}", self.at.unwrap_or_default()), height));
                }
                other => return Err(unexpected(&other)),
            }
        }
    }
}
