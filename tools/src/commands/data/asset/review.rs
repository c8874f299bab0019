//! Shows the status or the allowance that an instruction has replaced.

use quipu_client::plan::{Plan, Prepared, Replaced};
use quipu_ledger::asset::{AccountStatus, AssetAction};
use serde_json::Value;

use super::balance::{allowance_json, allowance_text};
use crate::error::CliError;

/// What a command also prints once its instruction is applied.
pub(super) struct ReplacedView {
    /// Further lines, each after a line break.
    pub(super) text: String,
    /// A further field of the JSON.
    pub(super) field: (&'static str, Value),
}

impl ReplacedView {
    /// `None` unless the plan has only one instruction, and that replaces a record.
    pub(super) fn of(plan: &Plan) -> Option<Self> {
        if plan.instructions().flatten().count() != 1 {
            return None;
        }
        let (prepared, replaced) = plan.replaced().next()?;
        match (&prepared.instruction.action, replaced) {
            (AssetAction::Freeze(_, scope), Replaced::Status(old)) => {
                let old = AccountStatus::name(old);
                let new = AccountStatus::name(scope.map(AccountStatus::from));
                Some(Self {
                    text: format!("\nstatus        {new} (was {old})"),
                    field: ("previous_status", old.into()),
                })
            }
            (AssetAction::Allow { account, spender, .. }, Replaced::Allowance(old)) => {
                let context = plan.context();
                let decimals = prepared.definition.decimals;
                let name = context.show_owner(spender);
                let text = old.map(|old| allowance_text(&name, old, &prepared.instruction.asset, decimals));
                let json = old.map(|old| allowance_json(account, spender, old, decimals, &context.membership));
                Some(Self {
                    text: text.map(|old| format!("\nreplaces      {old}")).unwrap_or_default(),
                    field: ("previous_allowance", json.into()),
                })
            }
            _ => None,
        }
    }
}

/// The error for a precondition that has failed.
pub(super) fn outdated_error(failure: CliError, refused: &Prepared) -> CliError {
    let (record, remedy) = match refused.instruction.action {
        AssetAction::Allow { .. } => ("allowance", ", or revoke the allowance first, which no draw can prevent"),
        _ => ("account's status", ""),
    };
    failure
        .with_message(format!("the {record} has changed since this command read it"))
        .hint(format!("`quipu asset balance` shows it; repeat the command if it still applies{remedy}"))
}
