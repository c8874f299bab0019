//! What a rule sees: its variables, the declared keys, and the rest of its transaction.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Range;

use quipu_crypto::id::TimeMs;

use super::check::{Target, Write, new_value};
use super::index::TransactionIndex;
use super::variables;
use crate::applications::cel::{Binding, Host, ReadError, Stored, Value};
use crate::chain::level::Level;
use crate::chain::operation::{Namespace, Operation};

/// The id of the value that the write puts. No key has it.
const NEW_VALUE: usize = usize::MAX;
/// Added to a key's id, it gives the id of the value at [`Moment::Start`].
const AT_START: usize = 1 << 30;

/// Which value of a key is meant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Moment {
    /// The one before the transaction.
    Start,
    /// The one after the operations that have run.
    Now,
}

/// The state of a running transaction. Each key that the transaction names has one id.
pub(crate) trait RuleState {
    /// The id of the key that `get` or `raw` names, without its bucket. `None` if it is not declared.
    fn find(&mut self, namespace: &str, key: &[u8]) -> Option<usize>;

    /// Whether a key is present now.
    fn exists(&mut self, id: usize) -> bool;

    /// The length of a key's value, or `None` if it is absent. The value has not been paid for yet.
    fn length(&mut self, id: usize, moment: Moment) -> Result<Option<usize>, ReadError>;

    /// The value of a present key.
    fn value(&mut self, id: usize, moment: Moment) -> Result<&[u8], ReadError>;

    /// The transaction's operations, or those of an intent's legs on this ledger.
    fn operations(&self) -> &[&Operation];

    /// For each put and delete among them: the namespace, the key without its bucket, and the key's id.
    fn written(&mut self) -> Vec<(Namespace, Vec<u8>, usize)>;

    /// Whether the namespace has the policy `assets`.
    fn has_assets(&mut self, namespace: &Namespace) -> bool;
}

/// What is the same for all rules of a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Setting<'a> {
    pub(crate) level: Level,
    pub(crate) time: TimeMs,
    pub(crate) memo: &'a [u8],
}

/// A write as its rules see it.
pub(super) struct Subject<'a> {
    /// Without a bucket or the owner of an id.
    pub(super) key: Cow<'a, [u8]>,
    /// The value of `new`, if that is not JSON.
    pub(super) decoded: Option<Value>,
    pub(super) is_grant: bool,
}

pub(super) struct Bindings<'a> {
    pub(super) setting: Setting<'a>,
    pub(super) sender: &'a OnceCell<Value>,
    pub(super) write: &'a Write<'a>,
    /// With the value of `op`. `None` for a rule on `transaction`, which `write` has only triggered.
    pub(super) subject: Option<(&'a Subject<'a>, &'static str)>,
    pub(super) index: &'a mut TransactionIndex,
    pub(super) state: &'a mut dyn RuleState,
}

impl Bindings<'_> {
    fn stored(&mut self, id: usize) -> Result<Option<Stored>, ReadError> {
        let length = match id {
            NEW_VALUE => new_value(self.write.operation).map(<[u8]>::len),
            AT_START.. => self.state.length(id ^ AT_START, Moment::Start)?,
            _ => self.state.length(id, Moment::Now)?,
        };
        Ok(length.map(|len| Stored { id, len }))
    }
}

impl Host for Bindings<'_> {
    fn variable(&mut self, index: usize) -> Result<Binding<'_>, ReadError> {
        let owned = |value| Binding::Value(Cow::Owned(value));
        let text = |bytes, error| str::from_utf8(bytes).map_or(Binding::Invalid(error), |text| owned(text.into()));
        let id = self.write.id;
        Ok(match (variables::NAMES.get(index).copied().unwrap_or_default(), self.subject) {
            ("sender", _) => {
                Binding::Value(Cow::Borrowed(self.sender.get_or_init(|| variables::sender(self.write.sender))))
            }
            ("time", _) => owned(variables::time(self.setting.time)),
            ("memo", _) => text(self.setting.memo, "the memo is not UTF-8"),
            (_, None) => Binding::Invalid("a rule on `transaction` has no single write; use `changes`"),
            ("op", Some((_, op))) => owned(op.into()),
            ("key", Some((subject, _))) => text(&subject.key, "the key is not UTF-8"),
            ("old", _) if self.write.target == Target::Owner && self.state.exists(id) => {
                variables::owner(self.load(id)?).map_or(Binding::Invalid("the record is not an owner"), owned)
            }
            ("old", _) => Binding::Json(self.stored(id)?),
            ("old_raw", _) => Binding::Bytes(self.stored(id)?),
            ("new", Some((Subject { decoded: Some(new), .. }, _))) => Binding::Value(Cow::Borrowed(new)),
            ("new", _) => Binding::Json(self.stored(NEW_VALUE)?),
            ("new_raw", _) => Binding::Bytes(self.stored(NEW_VALUE)?),
            _ => Binding::Invalid("there is no such variable"),
        })
    }

    fn locate(&mut self, namespace: &str, key: &[u8]) -> Result<Option<Stored>, ReadError> {
        let id = self.state.find(namespace, key).ok_or(ReadError::Undeclared)?;
        self.stored(id)
    }

    fn load(&mut self, id: usize) -> Result<&[u8], ReadError> {
        match id {
            NEW_VALUE => Ok(new_value(self.write.operation).unwrap_or_default()),
            AT_START.. => self.state.value(id ^ AT_START, Moment::Start),
            _ => self.state.value(id, Moment::Now),
        }
    }

    fn changes(&mut self, namespace: &str, prefix: &[u8]) -> Result<Range<usize>, ReadError> {
        match self.subject {
            Some(_) => Err(ReadError::Invalid("only a rule on `transaction` can call `changes`")),
            None => Ok(self.index.writes(self.state, namespace, prefix)),
        }
    }

    fn change(&mut self, number: usize) -> Result<(&[u8], [Option<Stored>; 2]), ReadError> {
        let (key, id) = self.index.write(number).ok_or(ReadError::Fatal)?;
        // Finding a length can load the value, for which a call that fails at the key would not pay.
        let values = match str::from_utf8(key) {
            Ok(_) => [self.stored(id | AT_START)?, self.stored(id)?],
            Err(_) => [None, None],
        };
        Ok((self.index.write(number).ok_or(ReadError::Fatal)?.0, values))
    }

    fn instructions(&mut self, namespace: &str, id: &str) -> Result<Range<usize>, ReadError> {
        if !Namespace::new(namespace).is_ok_and(|namespace| self.state.has_assets(&namespace)) {
            return Err(ReadError::Invalid("the namespace does not have the policy `assets`"));
        }
        Ok(self.index.instructions(self.state.operations(), namespace, id))
    }

    fn paid(&self, number: usize, asset: &str, owner: &str, label: Option<&str>) -> u128 {
        self.index.paid(number, asset, owner, label).unwrap_or(0)
    }
}
