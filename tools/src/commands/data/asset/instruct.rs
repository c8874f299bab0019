//! The `asset` subcommands that send one instruction.

use clap::{Args, Subcommand};
use quipu_client::plan::text::{read_deadline, read_decimals, read_name};
use quipu_client::plan::{
    AssetContext, Deadline, Draft, DraftAction, DraftAllowance, DraftDefinition, DraftPayment, DraftRefund,
    HoldReference, Step,
};
use quipu_ledger::asset::{Decimals, FreezeScope};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Name;

use super::expired::ExpiredHolds;
use super::id_scope::IdScopeArg;
use super::plan::{UserPlan, check_reason, context_for};
use crate::args::GlobalArgs;
use crate::commands::data::tx::send::SendArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_namespace;

#[derive(Debug, Subcommand)]
pub(crate) enum InstructionCommand {
    /// Define an asset, and open its issuer's account.
    ///
    /// The definition can never be changed. Repeating the same definition succeeds and changes nothing. Exits with code
    /// 6 if the asset exists with another definition.
    Define(Define),
    /// Open an account, so that it can receive payments.
    ///
    /// Only its owner can open an account. Opening it again succeeds and changes nothing.
    Open(Open),
    /// Issue an amount: pay it from the issuer's account, the only one that may be negative.
    ///
    /// Exits with code 6 if the sender is not the issuer, or if the asset's cap would be exceeded.
    Issue(Issue),
    /// Pay an amount from one account to another.
    ///
    /// An id pays at most once, so with --id the command is safe to repeat. Exits with code 6 if the ledger refuses the
    /// payment, and with code 5 on a timeout, after which it may still be made.
    Transfer(Transfer),
    /// Reserve an amount for a payee until a deadline.
    ///
    /// The payee then posts or voids the hold by its id. After the deadline it cannot be posted, and any writer of the
    /// namespace can void it. The amount stays held until someone does.
    Hold(Hold),
    /// Pay out a hold, or a part of it, and release the rest.
    ///
    /// Only the payee can post a hold, and only before its deadline.
    Post(Post),
    /// Release a hold without paying.
    ///
    /// Before the deadline only the payee can void a hold, or the issuer if the payer is frozen. Afterwards any writer
    /// of the namespace can.
    Void(Void),
    /// Pay back a transfer or a posted hold, or a part of it.
    ///
    /// Only its payee can, and the ledger keeps all refunds together from exceeding the payment. With --id the command
    /// is safe to repeat. Needs protocol level 4.
    Refund(Refund),
    /// Stop payments from and to an account.
    ///
    /// Only the issuer can, in a namespace that allows controls; see `quipu namespace allow-controls`. Exits with code
    /// 6 if the status changes meanwhile, or if --id repeats a freeze that has since been undone.
    Freeze(Freeze),
    /// Make a frozen account active again.
    Unfreeze(Unfreeze),
    /// Pay from a frozen account without its owner's consent, for example on a court order.
    ///
    /// Only the issuer can, and --memo must give the reason. Statements and receipts say "ordered by the issuer". To
    /// reach amounts that are held, void the holds first.
    ForceTransfer(ForceTransfer),
    /// Close an empty account for ever.
    ///
    /// Only its owner can. Its statement stays readable. Closing it again succeeds and changes nothing. Warns of
    /// holds that are payable to the account. Needs protocol level 4.
    Close(Close),
    /// Nominate the account that may take over as the issuer, or withdraw the nomination.
    ///
    /// Only the issuer can. Nothing else changes until the nominee runs `quipu asset accept-issuer`. Needs protocol
    /// level 4.
    SetIssuer(SetIssuer),
    /// Become an asset's issuer, after being nominated.
    ///
    /// The nominated account is debited by the amount issued, and the old issuer's balance becomes zero. The old issuer
    /// must have no open holds. Accepting again succeeds and changes nothing.
    AcceptIssuer(AcceptIssuer),
    /// Let a spender pay from an account, up to a limit and until a deadline, or revoke that.
    ///
    /// Only the account's owner can, in a namespace that has a rule on `allow`. A grant replaces the spender's earlier
    /// allowance, and prints what was left of it. What the spender draws meanwhile counts against the new limit. Needs
    /// protocol level 6.
    Allow(Allow),
    /// Pay from another owner's account, under an allowance.
    ///
    /// The id belongs to the spender, and with --id the command is safe to repeat. Needs protocol level 6.
    Draw(Draw),
}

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
    id_scope: IdScopeArg,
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
    /// The owner of the id, if several have used it: that of the payer for a transfer, of the payee for a post, and the
    /// spender for a draw.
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
    /// Confirm that --debits-only replaces a full freeze.
    #[arg(long)]
    replace: bool,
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

#[derive(Args, Debug)]
pub(crate) struct Allow {
    /// The most that all draws together may pay.
    #[arg(allow_negative_numbers = true, required_unless_present = "revoke")]
    amount: Option<String>,
    /// The member or the organisation that may draw, to any payee.
    #[arg(long, value_name = "OWNER")]
    spender: String,
    /// Until when the spender can draw: a duration such as 30d, or a time such as 2030-01-31T17:00:00Z.
    #[arg(long, value_name = "WHEN", value_parser = read_deadline, required_unless_present = "revoke")]
    deadline: Option<Deadline>,
    /// End the spender's allowance.
    #[arg(long, conflicts_with_all = ["amount", "deadline"])]
    revoke: bool,
    /// The account to pay from: OWNER or OWNER/LABEL (default: the sender's own).
    #[arg(long)]
    account: Option<String>,
    #[command(flatten)]
    asset: AssetArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Draw {
    /// The payer's account: OWNER or OWNER/LABEL.
    #[arg(long, value_name = "ACCOUNT")]
    from: String,
    /// Whose allowance to use (default: the sender's, or its organisation's if only that has one).
    #[arg(long, value_name = "OWNER")]
    spender: Option<String>,
    #[command(flatten)]
    payment: PaymentArgs,
    #[command(flatten)]
    instruction: InstructionArgs,
}

impl InstructionCommand {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let (args, action) = match self {
            Self::Define(it) => {
                let definition = DraftDefinition::new(it.issuer.clone(), it.decimals, it.cap.clone());
                (&it.instruction, DraftAction::Define(it.asset.clone(), definition))
            }
            Self::Open(it) => (&it.instruction, DraftAction::Open(it.asset.name(), it.account.clone())),
            Self::Issue(it) => (&it.instruction, DraftAction::Issue(it.payment.draft(None))),
            Self::Transfer(it) => (&it.instruction, DraftAction::Transfer(it.draft())),
            Self::Hold(Hold { transfer, deadline }) => {
                (&transfer.instruction, DraftAction::Hold(transfer.draft(), *deadline))
            }
            Self::Post(it) => (&it.instruction, DraftAction::Post(it.filter.reference(&it.hold), it.amount.clone())),
            Self::Void(it) => match &it.hold {
                Some(hold) => (&it.instruction, DraftAction::Void(it.filter.reference(hold))),
                None => return it.expired().void(&it.instruction.sending, global, output),
            },
            Self::Refund(it) => (&it.instruction, DraftAction::Refund(it.draft())),
            Self::Freeze(it) if it.debits_only => it.target.freeze(Some(FreezeScope::Debits)),
            Self::Freeze(it) => it.target.freeze(Some(FreezeScope::All)),
            Self::Unfreeze(it) => it.freeze(None),
            Self::ForceTransfer(it) => (&it.instruction, DraftAction::Order(it.payment.draft(Some(&it.from)))),
            Self::Close(it) => (&it.instruction, DraftAction::Close(it.asset.name(), it.account.clone())),
            Self::SetIssuer(it) => (&it.instruction, DraftAction::Nominate(it.asset.name(), it.account.clone())),
            Self::AcceptIssuer(it) => (&it.instruction, DraftAction::TakeOver(it.asset.clone(), it.account.clone())),
            Self::Allow(it) => (&it.instruction, it.action()),
            Self::Draw(it) => (&it.instruction, it.action()),
        };
        let mut draft = Draft::new(args.namespace.clone(), args.id.clone(), action);
        if let Self::Transfer(transfer) | Self::Hold(Hold { transfer, .. }) = self {
            draft.id_scope = transfer.id_scope.into();
        }
        draft.replaces_freeze = matches!(self, Self::Freeze(it) if it.replace);
        let step = Step::Instruction(draft);
        let sending = &args.sending;
        check_reason(&step, sending)?;
        let session = sending.open(global)?;
        session.run(async {
            let mut context = context_for(&session, sending).await?;
            // These options require --offline, but clap waives that if --wait is given.
            if let Some((asset, stated)) = sending.offline_file().and(self.stated_asset()) {
                stated.assume(&mut context, &args.namespace, asset)?;
            }
            let mut planned = UserPlan::new(context);
            planned.add(&step, None).await?;
            if let Some(path) = sending.offline_file() {
                return sending.sign_offline(&session, output, &planned.plan.operations()?, path);
            }
            planned.send(&session, sending, None, global, output).await
        })
    }

    /// The asset's name and its options for --offline, if the command has them.
    fn stated_asset(&self) -> Option<(&Name, &StatedAssetArgs)> {
        let args = match self {
            Self::Open(Open { asset, .. })
            | Self::Allow(Allow { asset, .. })
            | Self::Close(Close { asset, .. })
            | Self::SetIssuer(SetIssuer { asset, .. }) => asset,
            Self::Issue(Issue { payment, .. })
            | Self::Draw(Draw { payment, .. })
            | Self::ForceTransfer(ForceTransfer { payment, .. }) => &payment.asset,
            Self::Transfer(transfer) | Self::Hold(Hold { transfer, .. }) => &transfer.payment.asset,
            Self::Unfreeze(target) | Self::Freeze(Freeze { target, .. }) => &target.asset,
            Self::Refund(refund) => return Some((refund.asset.as_ref()?, &refund.stated)),
            Self::Define(_) | Self::Post(_) | Self::Void(_) | Self::AcceptIssuer(_) => return None,
        };
        Some((&args.asset, &args.stated))
    }
}

impl AssetArgs {
    fn name(&self) -> Name {
        self.asset.clone()
    }
}

impl StatedAssetArgs {
    fn assume(&self, context: &mut AssetContext, namespace: &Namespace, asset: &Name) -> Result<(), CliError> {
        let Some(decimals) = self.decimals else { return Ok(()) };
        let definition = DraftDefinition::new(self.issuer.clone(), decimals, self.cap.clone());
        context.assume(namespace, asset, definition.resolve(context, asset)?);
        if let Some(issuer) = &self.current_issuer {
            context.assume_issuer(namespace, asset, context.account(Some(issuer))?);
        }
        Ok(())
    }
}

impl PaymentArgs {
    fn draft(&self, from: Option<&String>) -> DraftPayment {
        DraftPayment::new(self.asset.name(), from.cloned(), self.to.clone(), self.amount.clone())
    }
}

impl HoldArgs {
    fn reference(&self, hold: &Name) -> HoldReference {
        HoldReference::new(hold.clone(), self.asset.clone(), self.from.clone())
    }
}

impl Transfer {
    fn draft(&self) -> DraftPayment {
        self.payment.draft(self.from.as_ref())
    }
}

impl Void {
    const fn expired(&self) -> ExpiredHolds<'_> {
        ExpiredHolds {
            namespace: &self.instruction.namespace,
            asset: self.filter.asset.as_ref(),
            is_dry_run: self.dry_run,
        }
    }
}

impl Refund {
    fn draft(&self) -> DraftRefund {
        let mut refund = DraftRefund::of(self.original.clone());
        refund.owner = self.owner.clone();
        refund.asset = self.asset.clone();
        refund.from = self.from.clone();
        refund.to = self.to.clone();
        refund.amount = self.amount.clone();
        refund
    }
}

impl Allow {
    fn action(&self) -> DraftAction {
        let account = self.account.clone();
        let spender = self.spender.clone();
        let grant = self.amount.clone().zip(self.deadline);
        DraftAction::Allow(DraftAllowance::new(self.asset.name(), account, spender, grant))
    }
}

impl Draw {
    fn action(&self) -> DraftAction {
        DraftAction::Draw(self.payment.draft(Some(&self.from)), self.spender.clone())
    }
}

impl Unfreeze {
    fn freeze(&self, scope: Option<FreezeScope>) -> (&InstructionArgs, DraftAction) {
        let action = DraftAction::Freeze(self.asset.name(), self.account.clone(), scope);
        (&self.instruction, action)
    }
}
