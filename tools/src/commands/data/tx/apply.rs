//! `tx apply`: one atomic transaction from a file of operations.

use std::path::PathBuf;

use clap::Args;
use quipu_client::plan::{Step, parse_file};
use quipu_ledger::operation::Namespace;

use super::send::SendArgs;
use crate::args::GlobalArgs;
use crate::commands::data::asset::plan::{UserPlan, check_reason, context_for};
use crate::error::CliError;
use crate::input;
use crate::output::Output;
use crate::output::format::read_namespace;
use crate::rpc::claims::ClaimArgs;

/// The largest file of operations. A full transaction fits, even in hex, indented and in UTF-16.
const MAX_FILE_BYTES: usize = 4 * 1024 * 1024;
const EXAMPLE: &str = r#"[{"op": "require", "key": "a", "absent": true}, {"op": "put", "key": "a", "value": "1"}]"#;

/// Apply a JSON list of operations as one atomic transaction, and wait until it is executed.
#[derive(Args, Debug)]
pub(crate) struct Apply {
    /// A JSON list of operations, at most 4 MiB; `-` is standard input.
    ///
    /// Each operation is an object with "op" ("put", "delete" or "require"), "key" and optionally "namespace". A put
    /// also has "value". A require has one of "absent": true, "present": true, "value" or "version":
    /// "HEIGHT.POSITION". Keys and values are strings, or {"hex": "00ff"} for binary data.
    ///
    /// "op" can also be "define", "open", "issue", "transfer", "hold", "post", "void", "refund" (of "original"),
    /// "freeze", "unfreeze", "force-transfer", "close", "set-issuer", "accept-issuer", "allow", "revoke" (an allowance)
    /// or "draw", with the arguments of that `quipu asset` command as fields, such as "asset", "amount": "12.50", "to"
    /// and "id". If they have ids, applying the file again pays nothing. "hand-over" gives the owned "key" to the owner
    /// "to".
    file: PathBuf,
    /// The namespace of the operations that do not name one.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    #[command(flatten)]
    claims: ClaimArgs,
    #[command(flatten)]
    sending: SendArgs,
}

/// Reads a file of operations. Each step comes with its line. `namespace` is that of the steps that name none.
pub(crate) fn read_steps(path: &std::path::Path, namespace: &Namespace) -> Result<Vec<(usize, Step)>, CliError> {
    let name = input::name(path);
    let bytes = input::read(path, MAX_FILE_BYTES)?.ok_or_else(|| {
        CliError::usage(format!("{name}: a file of operations has at most {MAX_FILE_BYTES} bytes"))
            .hint("split it into several transactions, or use `quipu tx import`")
    })?;
    parse_file(&bytes, namespace).map_err(|problem| {
        CliError::usage(format!("{name}: {problem}")).hint(format!("nothing was sent; a valid file is {EXAMPLE}"))
    })
}

/// The namespaces that a file of operations uses. `None` if it is invalid, has other steps than plain operations, or
/// could not be read a second time.
pub(crate) fn namespaces_in(path: &std::path::Path, default: &Namespace) -> Option<Vec<Namespace>> {
    let steps = path.is_file().then(|| read_steps(path, default))?.ok()?;
    steps.iter().map(|(_, step)| Some(step.operation()?.namespace().clone())).collect()
}

impl Apply {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let steps = read_steps(&self.file, &self.namespace)?;
        let operations = steps.iter().map(|(_, step)| step.operation().cloned());
        if let Some(operations) = operations.collect::<Option<Vec<_>>>() {
            return (self.sending).run_with_claims(global, output, &operations, &self.claims, &self.namespace);
        }
        let session = self.sending.open(global)?;
        let sending = &self.sending;
        session.run(async {
            let mut planned = UserPlan::new(context_for(&session, sending).await?);
            for (line, step) in &steps {
                check_reason(step, sending)?;
                planned.add(step, Some(*line)).await?;
            }
            let Some(path) = sending.offline_file() else {
                return planned.send(&session, sending, Some(&self.claims), global, output).await;
            };
            let operations = planned.plan.operations()?;
            let claimed = self.claims.add_claims_offline(&session, &self.namespace, &operations)?;
            sending.sign_offline(&session, output, &claimed.operations, path)
        })
    }
}
