//! `intent end`: the administrators stand in for a home ledger that is lost.

use std::time::Duration;

use clap::Args;
use quipu_client::linked::{Ledger, Ledgers, LinkedError};
use quipu_ledger::governance::{Approved, GovernanceAction, GovernanceRequest, Level, REQUEST_PREFIX};
use quipu_ledger::intent::{Decision, Intent, IntentId, IntentStatus};
use quipu_ledger::policy::Detail;
use quipu_ledger::step::{Authority, Step};
use serde_json::json;

use super::show::{find_open, status_row};
use crate::args::GlobalArgs;
use crate::commands::governance::reconfigure::ActionArgs;
use crate::commands::linked::link::report;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::membership::system_records;
use crate::session::SUBMIT_TIMEOUT;
use crate::session::ledgers::LedgerArgs;

/// How long to try the home ledger before taking it for lost.
const HOME_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Args, Debug)]
pub(crate) struct End {
    /// The id of an intent that is in doubt on this ledger.
    id: IntentId,
    /// Apply this ledger's legs.
    #[arg(long, required_unless_present = "abort", conflicts_with = "abort")]
    commit: bool,
    /// Roll the intent back.
    #[arg(long)]
    abort: bool,
    #[command(flatten)]
    approval: ActionArgs,
    #[command(flatten)]
    ledgers: LedgerArgs,
}

impl End {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let id = self.id;
        let decision = if self.abort { Decision::Abort } else { Decision::Commit };
        let action = GovernanceAction::EndIntent(id, decision);
        self.ledgers.run(global, SUBMIT_TIMEOUT, async |ledgers| {
            let own = ledgers.first();
            let not_prepared = || {
                CliError::refused(Detail::NotPrepared, format!("intent {id} is not in doubt on this ledger"))
                    .hint("`quipu intent show` shows its status")
            };
            let intent = find_open(own, id).await?.ok_or_else(not_prepared)?.intent;
            if find_request(own, &action).await?.is_none() {
                require_lost_home(ledgers, &intent).await?;
                let plan = vec![(own.clone(), vec![action.clone()])];
                let requested = self.approval.request(plan, global.network.as_slice(), global, output).await?;
                if self.approval.is_offline() {
                    return report(&requested, "", output);
                }
            }
            let authority = Authority::Request(find_request(own, &action).await?.ok_or_else(not_prepared)?);
            let step = Step::Finish { intent, decision, authority };
            let governance = own.governance().await?;
            let operations = step.operations(own.network(), &|namespace| governance.policy(namespace));
            own.writer().apply(&operations).await.map_err(|error| LinkedError::Write(own.name.clone(), error))?;
            let status = Some(IntentStatus::after(decision));
            let (row, line) = status_row(own.network(), &own.name, Some(&status), None);
            let json = json!({"id": id.to_string(), "decision": decision.name(), "ledgers": [row]});
            output.done(&json, format!("intent        {id}\n{line}"), "the intent was ended")
        })
    }
}

/// The sequence number of the applied request with this action.
async fn find_request(ledger: &Ledger, action: &GovernanceAction) -> Result<Option<u64>, CliError> {
    let records = system_records(&ledger.client, REQUEST_PREFIX, ledger.timeout).await?;
    let mut requests = records.iter().filter_map(|entry| Approved::<GovernanceRequest>::decode(&entry.value).ok());
    Ok(requests.find(|found| found.request.action == *action).map(|found| found.request.sequence))
}

/// Fails if the home ledger can still decide.
async fn require_lost_home(ledgers: &Ledgers, intent: &Intent) -> Result<(), CliError> {
    let read = async { ledgers.get(intent.home).await?.governance().await };
    match tokio::time::timeout(HOME_TIMEOUT, read).await {
        Ok(Ok(governance)) if governance.level >= Level::LINKS => {
            let text = format!("the intent's home ledger '{}' responds, so it decides", ledgers.name(intent.home));
            Err(CliError::usage(text).hint("finish the intent with `quipu relay --once`"))
        }
        // A ledger that refuses this key, for example, is not lost.
        Ok(Err(error)) if error.is_permanent() => Err(error.into()),
        _ => Ok(()),
    }
}
