//! The fields of an asset instruction in a file of operations.

use std::fmt;

use quipu_ledger::asset::FreezeScope;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Name;
use serde::Deserialize;
use serde::de::{Deserializer, Error, Visitor};

use crate::plan::text::{read_deadline, read_decimals, read_name};
use crate::plan::{
    Draft, DraftAction, DraftAllowance, DraftDefinition, DraftPayment, DraftRefund, HoldReference, IdScope,
};

/// The values of `op` that are instructions.
pub(super) const INSTRUCTIONS: [&str; 17] = [
    "define",
    "open",
    "issue",
    "transfer",
    "hold",
    "post",
    "void",
    "refund",
    "freeze",
    "unfreeze",
    "force-transfer",
    "close",
    "set-issuer",
    "accept-issuer",
    "allow",
    "revoke",
    "draw",
];

/// The fields of one object that only instructions and hand-overs have. Reading a field removes it, so those that remain
/// do not belong to the operation.
pub(super) struct NamedFields<'o> {
    pub(super) op: &'o str,
    pub(super) fields: Vec<(&'static str, Option<Text>)>,
}

impl NamedFields<'_> {
    fn optional(&mut self, name: &str) -> Option<String> {
        let (_, value) = self.fields.iter_mut().find(|(field, _)| *field == name)?;
        value.take().map(|text| text.0)
    }

    pub(super) fn required(&mut self, name: &str) -> Result<String, String> {
        self.optional(name).ok_or_else(|| format!("`{}` needs the field `{name}`", self.op))
    }

    /// Fails if a field was given but not read.
    pub(super) fn finish(&self) -> Result<(), String> {
        match self.fields.iter().find(|(_, value)| value.is_some()) {
            Some((name, _)) => Err(format!("`{}` has no field `{name}`", self.op)),
            None => Ok(()),
        }
    }

    /// Reads the instruction. `op` must be one of [`INSTRUCTIONS`].
    pub(super) fn draft(&mut self, namespace: Namespace) -> Result<Draft, String> {
        let op = self.op;
        let action = match op {
            "define" => {
                let asset = self.asset()?;
                let decimals = read_decimals(&self.required("decimals")?)?;
                let issuer = self.optional("issuer");
                let cap = self.optional("cap");
                DraftAction::Define(asset, DraftDefinition::new(issuer, decimals, cap))
            }
            "open" => DraftAction::Open(self.asset()?, self.optional("account")),
            "issue" => DraftAction::Issue(self.payment()?),
            "transfer" => DraftAction::Transfer(self.payment()?),
            "hold" => DraftAction::Hold(self.payment()?, read_deadline(&self.required("deadline")?)?),
            "post" => DraftAction::Post(self.hold()?, self.optional("amount")),
            "refund" => DraftAction::Refund(DraftRefund {
                original: read_name(&self.required("original")?)?,
                owner: self.optional("owner"),
                asset: self.name("asset")?,
                from: self.optional("from"),
                to: self.optional("to"),
                amount: self.optional("amount"),
            }),
            "freeze" if self.flag("debits_only") => self.freeze(Some(FreezeScope::Debits))?,
            "freeze" => self.freeze(Some(FreezeScope::All))?,
            "unfreeze" => self.freeze(None)?,
            "force-transfer" => DraftAction::Order(self.payment()?),
            "close" => DraftAction::Close(self.asset()?, self.optional("account")),
            "set-issuer" if self.flag("withdraw") => DraftAction::Nominate(self.asset()?, None),
            "set-issuer" => DraftAction::Nominate(self.asset()?, Some(self.required("account")?)),
            "accept-issuer" => DraftAction::TakeOver(self.asset()?, self.optional("account")),
            "allow" | "revoke" => DraftAction::Allow(self.allowance()?),
            "draw" => DraftAction::Draw(self.payment()?, self.optional("spender")),
            _ => DraftAction::Void(self.hold()?),
        };
        let id = self.name("id")?;
        let id_scope = matches!(op, "transfer" | "hold").then(|| self.optional("id_scope"));
        let id_scope = match id_scope.flatten().as_deref() {
            None | Some("owner") => IdScope::Owner,
            Some("account") => IdScope::Account,
            Some(_) => return Err(r#"`id_scope` is "owner" or "account""#.to_owned()),
        };
        let replaces_freeze = op == "freeze" && self.flag("replace");
        Ok(Draft { namespace, id, id_scope, action, replaces_freeze })
    }

    fn flag(&mut self, name: &str) -> bool {
        self.optional(name).is_some_and(|text| text == "true")
    }

    fn name(&mut self, field: &str) -> Result<Option<Name>, String> {
        self.optional(field).as_deref().map(read_name).transpose()
    }

    fn asset(&mut self) -> Result<Name, String> {
        read_name(&self.required("asset")?)
    }

    fn freeze(&mut self, scope: Option<FreezeScope>) -> Result<DraftAction, String> {
        Ok(DraftAction::Freeze(self.asset()?, self.required("account")?, scope))
    }

    fn allowance(&mut self) -> Result<DraftAllowance, String> {
        let asset = self.asset()?;
        let spender = self.required("spender")?;
        let grant = match self.op {
            "allow" => Some((self.required("amount")?, read_deadline(&self.required("deadline")?)?)),
            _ => None,
        };
        Ok(DraftAllowance::new(asset, self.optional("account"), spender, grant))
    }

    fn payment(&mut self) -> Result<DraftPayment, String> {
        Ok(DraftPayment {
            asset: self.asset()?,
            from: match self.op {
                "issue" => None,
                "force-transfer" | "draw" => Some(self.required("from")?),
                _ => self.optional("from"),
            },
            to: self.required("to")?,
            amount: self.required("amount")?,
        })
    }

    fn hold(&mut self) -> Result<HoldReference, String> {
        let hold = read_name(&self.required("hold")?)?;
        Ok(HoldReference::new(hold, self.name("asset")?, self.optional("from")))
    }
}

/// A string, or a whole number as its digits. Other numbers are refused, because the parser would make floats of them.
pub(super) struct Text(String);

impl From<bool> for Text {
    fn from(flag: bool) -> Self {
        Self(flag.to_string())
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextVisitor).map(Self)
    }
}

struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string in quotes, such as \"12.50\"")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<String, E> {
        Ok(number.to_string())
    }
}
