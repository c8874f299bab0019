//! The `payment` of a test: an instruction, written with the fields that rules see in `new`.

use quipu_ledger::asset::{Account, Amount, AssetAction, AssetDefinition, Grant, Instruction, InstructionId, Payment};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner};

use super::super::document::{Fields, Node, Problem, json, problem, string};
use super::time;

/// The put of the instruction `node`, under the id `key`.
pub(super) fn put(node: &Node<'_>, key: Option<&Node<'_>>, namespace: &Namespace) -> Result<Operation, Problem> {
    let id = key.map_or_else(|| Name::new("test").map_err(|error| problem(node, error)), name)?;
    // Rules see the owner of an id only as the spender of a draw.
    let spender = node.get_ref().get("spender").map(owner).transpose()?;
    let id = InstructionId { owner: spender.unwrap_or_else(|| Owner::Member(id.clone())), id };
    Ok(instruction(node, &id)?.to_put(namespace, &id))
}

pub(super) fn owner(node: &Node<'_>) -> Result<Owner, Problem> {
    match account(node) {
        Ok(Account { owner, label: None }) => Ok(owner),
        _ => Err(problem(node, "expected member:NAME or organisation:NAME")),
    }
}

fn name(node: &Node<'_>) -> Result<Name, Problem> {
    Name::new(string(node)?).map_err(|error| problem(node, error))
}

/// Without a membership, a bare name could be that of a member or of an organisation.
fn account(node: &Node<'_>) -> Result<Account, Problem> {
    let text = string(node)?;
    let name = |text| Name::new(text).map_err(|error| problem(node, error));
    let (owner, label) = text.split_once('/').map_or((text.as_str(), None), |(owner, label)| (owner, Some(label)));
    let owner = match owner.split_once(':') {
        Some(("member", owner)) => Owner::Member(name(owner)?),
        Some(("organisation", owner)) => Owner::Organisation(name(owner)?),
        _ => {
            return Err(problem(node, "expected member:NAME or organisation:NAME, with an optional /LABEL"));
        }
    };
    Ok(Account { owner, label: label.map(name).transpose()? })
}

fn amount(node: &Node<'_>) -> Result<Amount, Problem> {
    let amount = json(node)?.parse().ok().and_then(|units| Amount::new(units).ok());
    amount.ok_or_else(|| problem(node, "expected a positive whole number of the asset's smallest unit, such as cents"))
}

/// The instruction that rules see as the table `node`. What they cannot see is arbitrary.
fn instruction(node: &Node<'_>, id: &InstructionId) -> Result<Instruction, Problem> {
    let action = node.get_ref().get("action").map(string).transpose()?;
    let action = action.as_deref().unwrap_or("transfer");
    let own: &[&str] = match action {
        "transfer" => &["from", "to", "amount", "spender"],
        "post" => &["from", "to", "amount", "hold"],
        "refund" => &["from", "to", "amount", "original"],
        "allow" => &["account", "spender", "limit", "deadline"],
        "hold" => &["from", "to", "amount", "deadline"],
        "define" | "open" | "close" | "nominate" | "takeover" => &["account"],
        _ => {
            let text = "`action` is transfer, hold, post, refund, allow, define, open, close, nominate or takeover; \
                        a draw is a transfer with a `spender`";
            return Err(problem(node, text));
        }
    };
    let fields = Fields::of(node, &[&["action", "asset"], own].concat())?;
    let named = |field| account(fields.required(field)?);
    let payment =
        || Ok(Payment { from: named("from")?, to: named("to")?, amount: amount(fields.required("amount")?)? });
    let referred = |field| fields.get(field).map_or_else(|| Ok(id.id.clone()), name);
    let action = match action {
        "transfer" if fields.get("spender").is_some() => AssetAction::Draw(payment()?),
        "transfer" => AssetAction::Transfer(payment()?),
        "hold" => AssetAction::Hold { payment: payment()?, deadline: time(fields.required("deadline")?)? },
        "post" => AssetAction::Post { payment: payment()?, hold: referred("hold")? },
        "refund" => AssetAction::Refund {
            payment: payment()?,
            original: InstructionId { id: referred("original")?, ..id.clone() },
        },
        "allow" => AssetAction::Allow {
            account: named("account")?,
            spender: owner(fields.required("spender")?)?,
            grant: Some(Grant {
                limit: amount(fields.required("limit")?)?,
                deadline: time(fields.required("deadline")?)?,
            }),
        },
        "define" => AssetAction::Define(AssetDefinition {
            issuer: named("account")?,
            decimals: 0_u8.try_into().map_err(|error| problem(node, error))?,
            cap: None,
        }),
        "open" => AssetAction::Open(named("account")?),
        "close" => AssetAction::Close(named("account")?),
        "nominate" => AssetAction::Nominate(fields.optional("account", account)?),
        _ => AssetAction::TakeOver { from: named("account")?, to: named("account")?, issued: None, limit: Amount::MAX },
    };
    Ok(Instruction { asset: name(fields.required("asset")?)?, action })
}
