//! `tx import --dry-run`: how the file is read and, if a network responds, which records its rules would refuse.

use std::time::Duration;

use quipu_client::protocol::Consistency;
use quipu_records::{ImportReport, RecordInput};

use super::declaring::{Declaring, Refusals};
use super::{Import, report};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::{to_json, with_fields};
use crate::rpc::shards::{find_shards, run_with_ledgers};
use crate::session::{READ_TIMEOUT, Session};

/// How long a dry run waits for a network, which it does not need.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

impl Import {
    pub(super) fn run_dry(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let input = crate::input::records(&self.file)?;
        let report = self.check_input(&input, output)?;
        let Some(Refusals { count, listed }) = self.apply_rules(global, output, &input, &report)? else {
            return output.data(&report::json(&report), report::text(&report));
        };
        let reasons = Vec::from_iter(listed.iter().map(|refusal| refusal.message.as_str()));
        let fields = [("failed", count.to_string().into()), ("reasons", to_json(&reasons))];
        output.data(&with_fields(report::json(&report), fields), report::text(&report))?;
        let Some(first) = listed.first() else {
            output.note("the namespace's rules accept every record");
            return Ok(());
        };
        let records = report.records;
        let reasons = reasons.join("\n  ");
        let text = format!("the rules would refuse {count} of {records} records; the first refusals:\n  {reasons}");
        let failure = CliError::new(ExitKind::Rejected, "transactions_failed", text);
        Err(failure.detail(first.detail).rule(first.rule.as_deref()))
    }

    /// `None` if the namespace has no rules, or they cannot be read.
    fn apply_rules(
        &self,
        global: &GlobalArgs,
        output: Output,
        input: &RecordInput,
        report: &ImportReport,
    ) -> Result<Option<Refusals>, CliError> {
        let skip = |cause: CliError| {
            if global.network.is_some() {
                output.warn(format_args!("no rules were checked: {}", cause.message));
            }
            Ok(None)
        };
        let key = self.identity.clone();
        let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
        let session = match Session::open(global, &IdentityArgs { key }) {
            Ok(session) => session,
            Err(cause) => return skip(cause),
        };
        let client = &session.client;
        let namespace = &self.namespace;
        run_with_ledgers(&session, global, timeout, async |ledgers| {
            match client.rules(namespace, None, global.timeout.unwrap_or(LOOKUP_TIMEOUT)).await {
                Ok(list) if list.0.is_empty() => return Ok(None),
                Ok(_) => {}
                Err(cause) => return skip(cause.into()),
            }
            let shards = find_shards(ledgers, namespace, Consistency::Linearizable, timeout).await?;
            let policy = client.policy(namespace, timeout).await?;
            let owner = self.check_policy(policy, &session, input, report, timeout).await?;
            let source = self.with_claims(self.source(input, &session, 0)?, &session, owner, timeout);
            let mut records = Declaring::new(source, ledgers.first().clone(), shards);
            let task = tokio::task::spawn_blocking(move || (records.refusals(), records.forecast.has_forgotten));
            let (refusals, has_forgotten) = task.await.map_err(|error| CliError::general("internal", error))?;
            if has_forgotten {
                output.warn("the file is so large that rules did not see the values of all earlier records");
            }
            refusals.map(Some)
        })
    }
}
