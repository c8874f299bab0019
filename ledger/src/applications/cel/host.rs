//! The interface through which an expression gets its inputs, and the loading of each input at its first use.

use std::borrow::Cow;
use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;

use super::budget::{Budget, steps_for};
use super::error::Fault;
use super::heap::{Cell, Heap};
use super::json;
use super::program::Form;
use super::value::Value;

/// The source of an expression's variables and stored values. The evaluator does all charging and caching.
pub trait Host {
    /// The variable with this index in the list given to the compiler. An evaluator asks once, at the first use.
    fn variable(&mut self, index: usize) -> Result<Binding<'_>, ReadError>;

    /// Finds the value of a key without loading it, or `None` if it is absent. Every `get` and `raw` calls this.
    fn locate(&mut self, namespace: &str, key: &[u8]) -> Result<Option<Stored>, ReadError>;

    /// The bytes of a value that has been charged for.
    fn load(&mut self, id: usize) -> Result<&[u8], ReadError>;

    /// For `changes`: the numbers of the keys with this prefix that the transaction writes, in key order.
    fn changes(&mut self, _namespace: &str, _prefix: &[u8]) -> Result<Range<usize>, ReadError> {
        Err(ReadError::Invalid("only a rule can call `changes`"))
    }

    /// The key with one of those numbers, and its values before and after the transaction.
    fn change(&mut self, _number: usize) -> Result<(&[u8], [Option<Stored>; 2]), ReadError> {
        Err(ReadError::Fatal)
    }

    /// For `paid`: the numbers of the transaction's instructions with this id.
    fn instructions(&mut self, _namespace: &str, _id: &str) -> Result<Range<usize>, ReadError> {
        Err(ReadError::Invalid("only a rule can call `paid`"))
    }

    /// The amount of `asset` that the instruction with one of those numbers transfers to this account.
    fn paid(&self, _number: usize, _asset: &str, _owner: &str, _label: Option<&str>) -> u128 {
        0
    }
}

/// A stored or new value that may not be loaded yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The host's number for the value. An evaluator charges once for each number.
    pub id: usize,
    /// The length of the value in bytes.
    pub len: usize,
}

/// What a variable stands for.
#[derive(Clone, Debug)]
pub enum Binding<'a> {
    /// This value. It is copied at no charge, so it should be small.
    Value(Cow<'a, Value>),
    /// A stored value as JSON, or `null`.
    Json(Option<Stored>),
    /// A stored value as bytes, or `null`.
    Bytes(Option<Stored>),
    /// An ordinary error with this message.
    Invalid(&'static str),
}

/// Why a [`Host`] gives no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The transaction does not name the key. The evaluation ends.
    Undeclared,
    /// The host failed, and keeps the cause. The evaluation ends.
    Fatal,
    /// An ordinary error with this message.
    Invalid(&'static str),
}

impl From<ReadError> for Fault {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Undeclared => Self::UndeclaredRead,
            ReadError::Fatal => Self::Fatal,
            ReadError::Invalid(reason) => Self::Invalid(reason),
        }
    }
}

/// The host of an expression outside a rule.
pub(super) struct Bindings<'a>(pub(super) &'a [(&'a str, Value)]);

impl Host for Bindings<'_> {
    fn variable(&mut self, index: usize) -> Result<Binding<'_>, ReadError> {
        self.0.get(index).map(|(_, value)| Binding::Value(Cow::Borrowed(value))).ok_or(ReadError::Fatal)
    }

    fn locate(&mut self, _: &str, _: &[u8]) -> Result<Option<Stored>, ReadError> {
        Err(ReadError::Invalid("only a rule can read keys"))
    }

    fn load(&mut self, _: usize) -> Result<&[u8], ReadError> {
        Err(ReadError::Fatal)
    }
}

type Input = Result<Cell, Fault>;

/// A host, and what it has given so far. Errors are kept too, because only the first use pays for the work.
pub(super) struct Inputs<'a> {
    pub(super) host: &'a mut dyn Host,
    variables: Vec<Option<Input>>,
    /// The values that have been charged for, by id, as JSON and as bytes.
    pub(super) stored: BTreeMap<usize, [Option<Input>; 2]>,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(host: &'a mut dyn Host) -> Self {
        Self { host, variables: Vec::new(), stored: BTreeMap::new() }
    }

    #[inline]
    pub(super) fn variable(&mut self, index: usize, heap: &mut Heap<'_>, budget: &mut Budget) -> Input {
        match self.variables.get(index) {
            Some(Some(input)) => *input,
            _ => self.first_use(index, heap, budget),
        }
    }

    #[inline(never)]
    fn first_use(&mut self, index: usize, heap: &mut Heap<'_>, budget: &mut Budget) -> Input {
        let input = match self.host.variable(index)? {
            Binding::Value(value) => heap.import(&value, 0),
            Binding::Json(stored) => self.stored(stored, Form::Json, heap, budget),
            Binding::Bytes(stored) => self.stored(stored, Form::Bytes, heap, budget),
            Binding::Invalid(reason) => Err(Fault::Invalid(reason)),
        };
        self.variables.resize(self.variables.len().max(index.saturating_add(1)), None);
        self.variables.get_mut(index).map_or(input, |slot| *slot.insert(input))
    }

    /// `get` or `raw`.
    pub(super) fn read(
        &mut self,
        form: Form,
        [namespace, key]: [Cell; 2],
        heap: &mut Heap<'_>,
        budget: &mut Budget,
    ) -> Input {
        budget.charge(heap.weight(namespace).saturating_add(heap.weight(key)))?;
        let Cell::String(namespace) = namespace else {
            return Err(namespace.is_not("a string as the namespace"));
        };
        let key = heap.string_or_bytes(key).ok_or(key.is_not("a string or bytes as the key"))?;
        let stored = self.host.locate(heap.string(namespace), key)?;
        self.stored(stored, form, heap, budget)
    }

    fn stored(&mut self, stored: Option<Stored>, form: Form, heap: &mut Heap<'_>, budget: &mut Budget) -> Input {
        let Some(Stored { id, len }) = stored else {
            return Ok(Cell::Null);
        };
        let forms = match self.stored.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => budget.charge(steps_for(len)).map(|()| entry.insert([None; 2]))?,
        };
        match (form, forms) {
            (Form::Json, [Some(input), _]) | (Form::Bytes, [_, Some(input)]) => *input,
            (Form::Json, [slot, _]) => *slot.insert(read_json(self.host.load(id)?, heap, budget)),
            (Form::Bytes, [_, slot]) => *slot.insert(Ok(Cell::Bytes(heap.pool.add_bytes(self.host.load(id)?)))),
        }
    }
}

pub(super) fn read_json(bytes: &[u8], heap: &mut Heap<'_>, budget: &mut Budget) -> Input {
    budget.charge(json::cost(bytes))?;
    match json::read(bytes, heap).map_err(Fault::Json)? {
        Cell::Null => Err(Fault::Invalid("the value is a JSON null, which would look like an absent key")),
        cell => Ok(cell),
    }
}
