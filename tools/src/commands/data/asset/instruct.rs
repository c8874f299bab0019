//! The `asset` subcommands that send one instruction.

use clap::Args;
use quipu_ledger::asset::Decimals;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Name;

use super::context::AssetContext;
use super::draft::{
    Deadline, Draft, DraftAction, DraftDefinition, DraftPayment, HoldReference, read_deadline, read_decimals, read_name,
};
use super::plan::{Plan, Step};
use crate::args::GlobalArgs;
use crate::commands::data::tx::send::SendArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_namespace;

/// Options of every instruction.
#[derive(Args, Debug)]
struct InstructionArgs {
    /// The namespace, which has the policy `assets`.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    namespace: Namespace,
    /// The instruction's id, such as an invoice number, of at most 64 bytes (default: random). An owner can use an id
    /// once in a namespace, so repeating the command with the same id does not pay again.
    #[arg(long, value_parser = read_name)]
    id: Option<Name>,
    #[command(flatten)]
    sending: SendArgs,
}

/// An existing asset. Offline signing cannot read its definition, so the user states it.
#[derive(Args, Debug)]
struct AssetArgs {
    /// The asset's name.
    #[arg(long, value_parser = read_name)]
    asset: Name,
    /// With --offline: the asset's issuer. The ledger refuses the transaction if the definition is stated wrongly.
    #[arg(long, value_name = "ACCOUNT", requires_all = ["offline", "decimals"])]
    issuer: Option<String>,
    /// With --offline: the asset's number of decimal places.
    #[arg(long, value_name = "N", value_parser = read_decimals, requires = "issuer")]
    decimals: Option<Decimals>,
    /// With --offline: the asset's cap, if it has one.
    #[arg(long, value_name = "AMOUNT", requires = "issuer")]
    cap: Option<String>,
}

#[derive(Args, Debug)]
struct PaymentArgs {
    /// The amount, such as 12.50: digits and a decimal point, with no more decimal places than the asset has.
    #[arg(allow_negative_numbers = true)]
    amount: String,
    /// The payee's account: OWNER or OWNER/LABEL.
    #[arg(long, value_name = "ACCOUNT")]
    to: String,
    #[command(flatten)]
    asset: AssetArgs,
}

#[derive(Args, Debug)]
struct HoldArgs {
    /// The id of the hold.
    #[arg(value_parser = read_name)]
    hold: Name,
    /// The payer's account. Needed only if several payers have a hold with this id.
    #[arg(long, value_name = "ACCOUNT")]
    from: Option<String>,
    /// Accept only a hold in this asset.
    #[arg(long, value_parser = read_name)]
    asset: Option<Name>,
}

#[derive(Args, Debug)]
pub(crate) struct Define {
    /// The asset's name, of at most 64 bytes.
    #[arg(value_parser = read_name)]
    asset: Name,
    /// The number of decimal places of its amounts, from 0 to 18.
    #[arg(long, value_name = "N", value_parser = read_decimals)]
    decimals: Decimals,
    /// The most that may be issued at any time (default: no limit).
    #[arg(long, value_name = "AMOUNT", allow_negative_numbers = true)]
    cap: Option<String>,
    /// The issuer's account (default: the sender's own). With organisation:NAME, each of its writers can issue.
    #[arg(long, value_name = "ACCOUNT")]
    issuer: Option<String>,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Open {
    /// The account: OWNER or OWNER/LABEL, where the owner is the sender or its organisation (default: the sender).
    account: Option<String>,
    #[command(flatten)]
    asset: AssetArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Issue {
    #[command(flatten)]
    payment: PaymentArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Transfer {
    /// The payer's account: OWNER or OWNER/LABEL (default: the sender's own).
    #[arg(long, value_name = "ACCOUNT")]
    from: Option<String>,
    #[command(flatten)]
    payment: PaymentArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Hold {
    /// Until when the payee can post the hold: a duration such as 10min or 7d, or a time such as
    /// 2030-01-31T17:00:00Z.
    #[arg(long, value_name = "WHEN", value_parser = read_deadline)]
    deadline: Deadline,
    #[command(flatten)]
    transfer: Transfer,
}

#[derive(Args, Debug)]
pub(crate) struct Post {
    #[command(flatten)]
    hold: HoldArgs,
    /// The amount to pay (default: all that is held).
    #[arg(allow_negative_numbers = true)]
    amount: Option<String>,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Void {
    #[command(flatten)]
    hold: HoldArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

impl InstructionArgs {
    fn run(
        &self,
        action: DraftAction,
        asset: Option<&AssetArgs>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        let (namespace, id) = (self.namespace.clone(), self.id.clone());
        let step = Step::Instruction(Draft { namespace, id, action });
        let session = self.sending.open(global)?;
        session.run(async {
            let Some(path) = self.sending.offline_file() else {
                let mut plan = Plan::new(AssetContext::online(&session, output).await?);
                plan.add(&step, None).await?;
                return plan.send(&self.sending, None, global, output).await;
            };
            let mut context = AssetContext::offline(&session, output);
            if let Some((name, stated)) = asset.and_then(|asset| Some((&asset.asset, asset.stated()?))) {
                context.assume(&self.namespace, name, stated.resolve(&context, name)?);
            }
            let mut plan = Plan::new(context);
            plan.add(&step, None).await?;
            self.sending.sign_offline(&session, output, &plan.operations()?, path)
        })
    }
}

impl AssetArgs {
    fn stated(&self) -> Option<DraftDefinition> {
        Some(DraftDefinition {
            issuer: self.issuer.clone(),
            decimals: self.decimals?,
            cap: self.cap.clone(),
        })
    }
}

impl PaymentArgs {
    fn draft(&self, from: Option<&String>) -> DraftPayment {
        DraftPayment {
            asset: self.asset.asset.clone(),
            from: from.cloned(),
            to: self.to.clone(),
            amount: self.amount.clone(),
        }
    }
}

impl HoldArgs {
    fn reference(&self) -> HoldReference {
        HoldReference {
            hold: self.hold.clone(),
            asset: self.asset.clone(),
            from: self.from.clone(),
        }
    }
}

impl Define {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let definition = DraftDefinition {
            issuer: self.issuer.clone(),
            decimals: self.decimals,
            cap: self.cap.clone(),
        };
        let action = DraftAction::Define(self.asset.clone(), definition);
        self.instruction.run(action, None, global, output)
    }
}

impl Open {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Open(self.asset.asset.clone(), self.account.clone());
        self.instruction.run(action, Some(&self.asset), global, output)
    }
}

impl Issue {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Issue(self.payment.draft(None));
        self.instruction.run(action, Some(&self.payment.asset), global, output)
    }
}

impl Transfer {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Transfer(self.payment.draft(self.from.as_ref()));
        self.instruction.run(action, Some(&self.payment.asset), global, output)
    }
}

impl Hold {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let Transfer {
            from,
            payment,
            instruction,
        } = &self.transfer;
        let action = DraftAction::Hold(payment.draft(from.as_ref()), self.deadline);
        instruction.run(action, Some(&payment.asset), global, output)
    }
}

impl Post {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Post(self.hold.reference(), self.amount.clone());
        self.instruction.run(action, None, global, output)
    }
}

impl Void {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.instruction
            .run(DraftAction::Void(self.hold.reference()), None, global, output)
    }
}
