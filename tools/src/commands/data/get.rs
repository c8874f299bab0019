//! `get`: reads the current or a historical value of a key, optionally with a proof.

mod namespace;

use clap::Args;
use quipu_client::protocol::{Entry, RequestBody, ResponseBody};
use quipu_crypto::id::Height;
use quipu_ledger::display;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::state::StateKey;

use crate::args::{GlobalArgs, ReadArgs};
use crate::commands::audit::proof::{ProofArgs, ProvenRead};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::{read_bytes, with_fields};
use crate::output::json::entry_json;
use crate::session::{READ_TIMEOUT, Session, unexpected_response};

/// Read the value of a key.
#[derive(Args, Debug)]
pub(crate) struct Get {
    /// The key to read.
    key: String,
    /// Read the state as it was after the block at this height (default: the latest state).
    #[arg(long, value_name = "HEIGHT")]
    at: Option<Height>,
    /// Print only the value's bytes, without a trailing newline.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    proving: ProofArgs,
    #[command(flatten)]
    reading: ReadArgs,
}

impl Get {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        let key = read_bytes(&self.key, self.reading.hex)?;
        let session = Session::open(global, &self.reading.identity)?;
        let (entry, height, proven) = session.run(async {
            let (entry, height, proven) = if self.proving.proof {
                let query = StateQuery::Key(StateKey::new(namespace, &key));
                let context = (&session, &self.reading);
                let proven = self.proving.fetch_proof(context, &query, self.at, 1).await?;
                let entry = proven.state.entries.first().cloned().map(Entry::from);
                (entry, proven.state.height, Some(proven))
            } else {
                let (entry, height) = self.read(&session, global, key).await?;
                (entry, height, None)
            };
            if entry.is_none() {
                let checked = self.reading.require_namespace(&session, self.at).await;
                checked.inspect_err(|_| proven.iter().for_each(|proven| output.note(proven.note())))?;
            }
            Ok((entry, height, proven))
        })?;
        let note = proven.as_ref().map(ProvenRead::note);
        let print_note = || note.iter().for_each(|note| output.note(note));
        let Some(entry) = entry else {
            print_note();
            let text = format!(
                "there is no key '{}' in namespace '{namespace}' at height {height}",
                display::escape_inline(self.key.as_bytes())
            );
            return Err(CliError::new(ExitKind::NotFound, "not_found", text)
                .hint("`quipu scan` lists the keys; `quipu history` shows whether this one was deleted"));
        };
        if self.raw {
            output.bytes(&entry.value)?;
        } else {
            let json = entry_json(namespace.as_str(), &entry);
            let json = match &proven {
                Some(proven) => with_fields(json, [("proof", proven.json())]),
                None => json,
            };
            output.data(&json, display::escape_multiline(&entry.value))?;
        }
        print_note();
        Ok(())
    }

    /// Reads the key without a proof. Returns its entry, if any, and the height of the state that was read.
    async fn read(
        &self,
        session: &Session,
        global: &GlobalArgs,
        key: Vec<u8>,
    ) -> Result<(Option<Entry>, Height), CliError> {
        let request = RequestBody::Get {
            namespace: self.reading.namespace.clone(),
            key,
            at: self.at,
            consistency: self.reading.consistency.into(),
        };
        match session.call(request, global.timeout.unwrap_or(READ_TIMEOUT)).await {
            Ok(ResponseBody::Value { entry, height }) => Ok((entry, height)),
            Ok(other) => Err(unexpected_response(&other)),
            Err(failure) if failure.code == "invalid" && self.at.is_some() => Err(future_height_error(&failure)),
            Err(failure) => Err(failure),
        }
    }
}

/// Converts the node's rejection of an `--at` height that it has not executed into a "not found" error.
pub(super) fn future_height_error(failure: &CliError) -> CliError {
    let message = failure.message.replace("the request is not valid: ", "");
    CliError::new(ExitKind::NotFound, "not_found", message).hint("`quipu block show` shows the last executed height")
}
