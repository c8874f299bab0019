//! One `[[test]]` of a rule file: a write and the state before it, which the ledger's own code evaluates.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_crypto::id::TimeMs;
use quipu_crypto::key::PublicKey;
use quipu_ledger::asset::{Account, Amount, AssetAction, AssetDefinition, Instruction, InstructionId, Payment};
use quipu_ledger::cel::{self, Budget, EVAL_STEPS, Value};
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_KEY_BYTES;
use quipu_ledger::membership::Member;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Owner, Policy};
use quipu_ledger::rule_list::{CompiledRules, DryRun, DryRunInput, RuleList, dry_run};
use quipu_ledger::state::StateKey;
use quipu_ledger::system::policy_key;

use super::document::{Fields, Node, Problem, array, bytes, json, problem, string};

/// The value of `expect` for a write that no rule refuses.
pub(super) const PASS: &str = "pass";

pub(super) struct TestCase {
    pub(super) name: String,
    /// The rule that should refuse the write.
    pub(super) expected: Option<String>,
    write: Operation,
    sender: Member,
    time: TimeMs,
    state: BTreeMap<StateKey, Vec<u8>>,
}

impl TestCase {
    pub(super) fn read(node: &Node<'_>, namespace: &Namespace, rules: &RuleList) -> Result<Self, Problem> {
        let known = [
            "name", "key", "old", "new", "payment", "sender", "time", "state", "expect",
        ];
        let (fields, mut state) = (Fields::of(node, &known)?, BTreeMap::new());
        let expect = fields.required("expect")?;
        let expected = Some(string(expect)?).filter(|name| name != PASS);
        if expected.as_ref().is_some_and(|name| rules.find(name).is_none()) {
            return Err(problem(expect, "expected \"pass\", or the name of a rule in this file"));
        }
        let write = match (fields.get("payment"), fields.get("old").or(fields.get("new"))) {
            (Some(_), Some(value)) => return Err(problem(value, "a test with `payment` has no `old` and no `new`")),
            (Some(payment), None) => {
                state.insert(policy_key(namespace), codec::encode(&Policy::Assets));
                let id = fields
                    .get("key")
                    .map_or_else(|| Name::new("test").map_err(|error| problem(node, error)), name)?;
                // Rules do not see the owner of an id.
                let id = InstructionId {
                    owner: Owner::Member(id.clone()),
                    id,
                };
                instruction(payment, &id)?.to_put(namespace, &id)
            }
            (None, _) => {
                let (namespace, key) = (namespace.clone(), key(&fields)?);
                state.extend(
                    fields
                        .optional("old", value)?
                        .map(|old| (StateKey::new(&namespace, &key), old)),
                );
                match fields.optional("new", value)? {
                    Some(value) => Operation::Put { namespace, key, value },
                    None => Operation::Delete { namespace, key },
                }
            }
        };
        for node in fields.optional("state", array)?.unwrap_or_default() {
            let entry = Fields::of(node, &["namespace", "key", "value"])?;
            let other = entry.optional("namespace", |node| {
                Namespace::new(&string(node)?).map_err(|error| problem(node, error))
            })?;
            let key = StateKey::new(other.as_ref().unwrap_or(namespace), &key(&entry)?);
            if state.insert(key, value(entry.required("value")?)?).is_some() {
                return Err(problem(node, "the test already has a value for this key"));
            }
        }
        Ok(Self {
            name: string(fields.required("name")?)?,
            sender: sender(fields.get("sender"))?,
            time: fields.optional("time", time)?.unwrap_or_default(),
            expected,
            write,
            state,
        })
    }

    pub(super) fn run(&self, rules: &Arc<CompiledRules>) -> DryRun {
        let input = DryRunInput {
            legs: &[(&self.sender, std::slice::from_ref(&self.write))],
            rules: &BTreeMap::from([(self.write.namespace().clone(), Arc::clone(rules))]),
            time: self.time,
            declare_reads: true,
            trace: true,
        };
        dry_run(&input, &mut |key| self.state.get(key).cloned().into())
    }
}

fn key(fields: &Fields<'_>) -> Result<Vec<u8>, Problem> {
    let node = fields.required("key")?;
    let key = Some(bytes(node)?).filter(|key| (1..=MAX_KEY_BYTES).contains(&key.len()));
    key.ok_or_else(|| problem(node, format!("a key has 1 to {MAX_KEY_BYTES} bytes")))
}

/// A string is the value's text. Anything else is written as JSON.
fn value(node: &Node<'_>) -> Result<Vec<u8>, Problem> {
    string(node).or_else(|_| json(node)).map(String::into_bytes)
}

fn sender(node: Option<&Node<'_>>) -> Result<Member, Problem> {
    let fields = node
        .map(|node| Fields::of(node, &["member", "organisation", "roles"]))
        .transpose()?;
    let get = |name| fields.as_ref()?.get(name);
    let roles = get("roles").map(array).transpose()?.unwrap_or_default();
    let mut roles = roles.iter().map(string).collect::<Result<Vec<_>, _>>()?;
    roles.sort_unstable();
    roles.dedup();
    Ok(Member {
        key: PublicKey::from_bytes(Default::default()),
        name: get("member").map(string).transpose()?.unwrap_or_default(),
        organisation: get("organisation").map(string).transpose()?.unwrap_or_default(),
        roles,
    })
}

/// Milliseconds, or a date as rules read it.
fn time(node: &Node<'_>) -> Result<TimeMs, Problem> {
    let given = Value::from_json(json(node)?.as_bytes()).unwrap_or(Value::Null);
    match cel::eval(
        "type(t) == int ? t : unix_ms(t)",
        &[("t", given)],
        &mut Budget::new(EVAL_STEPS),
    ) {
        Ok(Ok(Value::Int(ms @ 0..))) => Ok(TimeMs(ms.unsigned_abs())),
        _ => Err(problem(
            node,
            "expected a time from 1970 on: 2027-01-31, 2027-01-31T12:00:00Z, or milliseconds",
        )),
    }
}

fn name(node: &Node<'_>) -> Result<Name, Problem> {
    Name::new(string(node)?).map_err(|error| problem(node, error))
}

/// Without a membership, a bare name could be that of a member or of an organisation.
fn account(node: &Node<'_>) -> Result<Account, Problem> {
    let (text, name) = (string(node)?, |text| {
        Name::new(text).map_err(|error| problem(node, error))
    });
    let (owner, label) = text
        .split_once('/')
        .map_or((text.as_str(), None), |(owner, label)| (owner, Some(label)));
    let owner = match owner.split_once(':') {
        Some(("member", owner)) => Owner::Member(name(owner)?),
        Some(("organisation", owner)) => Owner::Organisation(name(owner)?),
        _ => {
            return Err(problem(
                node,
                "expected member:NAME or organisation:NAME, with an optional /LABEL",
            ));
        }
    };
    Ok(Account {
        owner,
        label: label.map(name).transpose()?,
    })
}

fn amount(node: &Node<'_>) -> Result<Amount, Problem> {
    let amount = json(node)?.parse().ok().and_then(|units| Amount::new(units).ok());
    amount.ok_or_else(|| {
        problem(
            node,
            "expected a positive whole number of the asset's smallest unit, such as cents",
        )
    })
}

/// The instruction that rules see as the table `node`. What they cannot see is arbitrary.
fn instruction(node: &Node<'_>, id: &InstructionId) -> Result<Instruction, Problem> {
    let action = node.get_ref().get("action").map(string).transpose()?;
    let action = action.as_deref().unwrap_or("transfer");
    let own: &[&str] = match action {
        "transfer" | "post" | "refund" => &["from", "to", "amount"],
        "hold" => &["from", "to", "amount", "deadline"],
        "define" | "open" | "close" | "nominate" | "takeover" => &["account"],
        _ => {
            let text = "`action` is transfer, hold, post, refund, define, open, close, nominate or takeover";
            return Err(problem(node, text));
        }
    };
    let fields = Fields::of(node, &[&["action", "asset"], own].concat())?;
    let named = |field| account(fields.required(field)?);
    let payment = || {
        Ok(Payment {
            from: named("from")?,
            to: named("to")?,
            amount: amount(fields.required("amount")?)?,
        })
    };
    let action = match action {
        "transfer" => AssetAction::Transfer(payment()?),
        "hold" => AssetAction::Hold {
            payment: payment()?,
            deadline: time(fields.required("deadline")?)?,
        },
        "post" => AssetAction::Post {
            payment: payment()?,
            hold: id.id.clone(),
        },
        "refund" => AssetAction::Refund {
            payment: payment()?,
            original: id.clone(),
        },
        "define" => AssetAction::Define(AssetDefinition {
            issuer: named("account")?,
            decimals: 0_u8.try_into().map_err(|error| problem(node, error))?,
            cap: None,
        }),
        "open" => AssetAction::Open(named("account")?),
        "close" => AssetAction::Close(named("account")?),
        "nominate" => AssetAction::Nominate(fields.optional("account", account)?),
        _ => AssetAction::TakeOver {
            from: named("account")?,
            to: named("account")?,
            issued: None,
            limit: Amount::MAX,
        },
    };
    Ok(Instruction {
        asset: name(fields.required("asset")?)?,
        action,
    })
}
