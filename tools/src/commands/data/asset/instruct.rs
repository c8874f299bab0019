//! The `asset` subcommands that send one instruction.

use clap::Args;
use quipu_ledger::asset::{Decimals, FreezeScope};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Name;

use super::context::AssetContext;
use super::draft::{
    Deadline, Draft, DraftAction, DraftDefinition, DraftPayment, HoldReference, read_deadline, read_decimals, read_name,
};
use super::expired::ExpiredHolds;
use super::id_scope::IdScope;
use super::plan::{Plan, Step};
use super::refund::DraftRefund;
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

/// An existing asset.
#[derive(Args, Debug)]
struct AssetArgs {
    /// The asset's name.
    #[arg(long, value_parser = read_name)]
    asset: Name,
    #[command(flatten)]
    stated: StatedAssetArgs,
}

/// What the user states about an asset, because offline signing cannot read it.
#[derive(Args, Debug)]
struct StatedAssetArgs {
    /// With --offline: the asset's first issuer. The ledger refuses the transaction if the definition is stated wrongly.
    #[arg(long, value_name = "ACCOUNT", requires_all = ["offline", "decimals"])]
    issuer: Option<String>,
    /// With --offline: the asset's number of decimal places.
    #[arg(long, value_name = "N", value_parser = read_decimals, requires = "issuer")]
    decimals: Option<Decimals>,
    /// With --offline: the asset's cap, if it has one.
    #[arg(long, value_name = "AMOUNT", requires = "issuer")]
    cap: Option<String>,
    /// With --offline: the current issuer, if the asset has been taken over. Without it, `issue` spends the first
    /// issuer's own money.
    #[arg(long, value_name = "ACCOUNT", requires = "issuer")]
    current_issuer: Option<String>,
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
    /// Within what --id is unique. A payment that was made with the other scope is recognised, except with --offline.
    #[arg(long, value_enum, value_name = "SCOPE", default_value_t)]
    id_scope: IdScope,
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
    /// The id of the hold.
    #[arg(value_parser = read_name)]
    hold: Name,
    #[command(flatten)]
    filter: HoldArgs,
    /// The amount to pay (default: all that is held).
    #[arg(allow_negative_numbers = true)]
    amount: Option<String>,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Void {
    /// The id of the hold.
    #[arg(value_parser = read_name, required_unless_present_any = ["expired", "dry_run"])]
    hold: Option<Name>,
    /// Void every hold whose deadline has passed, by the time of a fresh block.
    #[arg(long, conflicts_with_all = ["hold", "from", "id", "save", "offline"])]
    expired: bool,
    /// With --expired: list the holds, but send nothing.
    #[arg(long, requires = "expired", conflicts_with_all = ["hold", "from", "id", "save", "offline"])]
    dry_run: bool,
    #[command(flatten)]
    filter: HoldArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Refund {
    /// The id of the transfer or the post, as the statement shows it.
    #[arg(value_name = "ID", value_parser = read_name)]
    original: Name,
    /// The amount to pay back (default: all that has not been refunded).
    #[arg(allow_negative_numbers = true)]
    amount: Option<String>,
    /// The owner of the id, if several have used it: that of the payer for a transfer, and of the payee for a post.
    #[arg(long)]
    owner: Option<String>,
    /// The account to pay back. Needed if the payer has left the network.
    #[arg(long, value_name = "ACCOUNT")]
    to: Option<String>,
    /// The account that received the payment (default with --offline: the sender's own).
    #[arg(long, value_name = "ACCOUNT")]
    from: Option<String>,
    /// Accept only a payment in this asset.
    #[arg(long, value_parser = read_name)]
    asset: Option<Name>,
    #[command(flatten)]
    stated: StatedAssetArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Freeze {
    /// Let the account still receive payments.
    #[arg(long)]
    debits_only: bool,
    #[command(flatten)]
    target: Unfreeze,
}

#[derive(Args, Debug)]
pub(crate) struct Unfreeze {
    /// The account: OWNER or OWNER/LABEL.
    account: String,
    #[command(flatten)]
    asset: AssetArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ForceTransfer {
    /// The frozen account: OWNER or OWNER/LABEL.
    #[arg(long, value_name = "ACCOUNT")]
    from: String,
    #[command(flatten)]
    payment: PaymentArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Close {
    /// The account: OWNER or OWNER/LABEL (default: the sender's own).
    account: Option<String>,
    #[command(flatten)]
    asset: AssetArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SetIssuer {
    /// The nominee: an open account in this asset. It replaces an earlier nominee.
    #[arg(required_unless_present = "withdraw")]
    account: Option<String>,
    /// Withdraw the nomination.
    #[arg(long, conflicts_with = "account")]
    withdraw: bool,
    #[command(flatten)]
    asset: AssetArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct AcceptIssuer {
    /// The nominated account (default: whichever of the sender's is nominated).
    account: Option<String>,
    /// The asset's name.
    #[arg(long, value_parser = read_name)]
    asset: Name,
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
        self.send(action, IdScope::Owner, asset.map(AssetArgs::parts), global, output)
    }

    fn send(
        &self,
        action: DraftAction,
        id_scope: IdScope,
        asset: Option<(&Name, &StatedAssetArgs)>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        let (namespace, id) = (self.namespace.clone(), self.id.clone());
        let step = Step::Instruction(Draft {
            namespace,
            id,
            id_scope,
            action,
        });
        step.check_reason(&self.sending)?;
        let session = self.sending.open(global)?;
        session.run(async {
            let Some(path) = self.sending.offline_file() else {
                let mut plan = Plan::new(AssetContext::online(&session, output).await?);
                plan.add(&step, None).await?;
                return plan.send(&self.sending, None, global, output).await;
            };
            let mut context = AssetContext::offline(&session, output);
            if let Some((name, stated)) = asset {
                stated.assume(&mut context, &self.namespace, name)?;
            }
            let mut plan = Plan::new(context);
            plan.add(&step, None).await?;
            self.sending.sign_offline(&session, output, &plan.operations()?, path)
        })
    }
}

impl AssetArgs {
    const fn parts(&self) -> (&Name, &StatedAssetArgs) {
        (&self.asset, &self.stated)
    }
}

impl StatedAssetArgs {
    fn assume(&self, context: &mut AssetContext<'_>, namespace: &Namespace, asset: &Name) -> Result<(), CliError> {
        let Some(decimals) = self.decimals else { return Ok(()) };
        let (issuer, cap) = (self.issuer.clone(), self.cap.clone());
        let definition = DraftDefinition { issuer, decimals, cap }.resolve(context, asset)?;
        context.assume(namespace, asset, definition);
        if let Some(issuer) = &self.current_issuer {
            context.assume_issuer(namespace, asset, context.account(Some(issuer))?);
        }
        Ok(())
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
    fn reference(&self, hold: &Name) -> HoldReference {
        HoldReference {
            hold: hold.clone(),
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
        self.send(
            DraftAction::Transfer(self.payment.draft(self.from.as_ref())),
            global,
            output,
        )
    }

    fn send(&self, action: DraftAction, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let asset = Some(self.payment.asset.parts());
        self.instruction.send(action, self.id_scope, asset, global, output)
    }
}

impl Hold {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let payment = self.transfer.payment.draft(self.transfer.from.as_ref());
        self.transfer
            .send(DraftAction::Hold(payment, self.deadline), global, output)
    }
}

impl Post {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Post(self.filter.reference(&self.hold), self.amount.clone());
        self.instruction.run(action, None, global, output)
    }
}

impl Void {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if let Some(hold) = &self.hold {
            let action = DraftAction::Void(self.filter.reference(hold));
            return self.instruction.run(action, None, global, output);
        }
        let expired = ExpiredHolds {
            namespace: &self.instruction.namespace,
            asset: self.filter.asset.as_ref(),
            is_dry_run: self.dry_run,
        };
        expired.void(&self.instruction.sending, global, output)
    }
}

impl Refund {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Refund(DraftRefund {
            original: self.original.clone(),
            owner: self.owner.clone(),
            asset: self.asset.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            amount: self.amount.clone(),
        });
        let asset = self.asset.as_ref().map(|asset| (asset, &self.stated));
        self.instruction.send(action, IdScope::Owner, asset, global, output)
    }
}

impl Freeze {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let scope = if self.debits_only {
            FreezeScope::Debits
        } else {
            FreezeScope::All
        };
        self.target.set(Some(scope), global, output)
    }
}

impl Unfreeze {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.set(None, global, output)
    }

    fn set(&self, scope: Option<FreezeScope>, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Freeze(self.asset.asset.clone(), self.account.clone(), scope);
        self.instruction.run(action, Some(&self.asset), global, output)
    }
}

impl ForceTransfer {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Order(self.payment.draft(Some(&self.from)));
        self.instruction.run(action, Some(&self.payment.asset), global, output)
    }
}

impl Close {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Close(self.asset.asset.clone(), self.account.clone());
        self.instruction.run(action, Some(&self.asset), global, output)
    }
}

impl SetIssuer {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::Nominate(self.asset.asset.clone(), self.account.clone());
        self.instruction.run(action, Some(&self.asset), global, output)
    }
}

impl AcceptIssuer {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let action = DraftAction::TakeOver(self.asset.clone(), self.account.clone());
        self.instruction.run(action, None, global, output)
    }
}
