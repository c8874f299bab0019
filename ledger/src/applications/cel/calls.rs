//! The calls of an expression that name a namespace, as far as its syntax tree shows. This serves warnings, and is not
//! part of consensus.

use super::heap::Cell;
use super::program::{Binary, Kind, Node, NodeId, Program};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Function {
    /// `get` or `raw`.
    Read,
    Changes,
    Paid,
}

pub(crate) struct Call<'p> {
    pub(crate) function: Function,
    /// `None` if it is not a literal.
    pub(crate) namespace: Option<&'p str>,
    /// The key, the prefix, or the id of the payment.
    pub(crate) key: Argument<'p>,
    /// The asset and the payee of `paid`.
    filters: Vec<Argument<'p>>,
    /// Whether `== null` follows the call.
    pub(crate) tests_absence: bool,
}

pub(crate) struct Argument<'p> {
    /// The literal with which every value begins, such as `lot/` for `'lot/' + key`.
    pub(crate) start: &'p str,
    /// If the argument is a literal, or a list or map of them: its strings, sorted.
    constant: Option<Vec<&'p str>>,
    /// The indexes of the host's variables in it.
    pub(crate) variables: Vec<usize>,
    /// The names of the fields that it selects.
    pub(crate) fields: Vec<&'p str>,
    /// Whether it has the variable of a macro.
    pub(crate) has_local: bool,
}

impl Call<'_> {
    /// Whether both calls name one namespace, and their other arguments may be equal.
    pub(crate) fn may_equal(&self, other: &Self) -> bool {
        self.function == other.function
            && self.namespace.is_some()
            && self.namespace == other.namespace
            && self.key.may_equal(&other.key)
            && self.filters.iter().zip(&other.filters).all(|(left, right)| left.may_equal(right))
    }
}

impl Argument<'_> {
    fn may_equal(&self, other: &Self) -> bool {
        match (&self.constant, &other.constant) {
            (Some(left), Some(right)) => left == right,
            (Some(_), None) => self.start.starts_with(other.start),
            (None, Some(_)) => other.start.starts_with(self.start),
            (None, None) => self.start.starts_with(other.start) || other.start.starts_with(self.start),
        }
    }
}

impl Node {
    /// Whether `other` is this node, or a part of it.
    pub(super) fn encloses(&self, other: &Self) -> bool {
        let outer = self.span.range();
        let inner = other.span.range();
        outer.start <= inner.start && inner.end <= outer.end
    }
}

impl Program {
    /// Every call of `get`, `raw`, `changes` and `paid`.
    pub(crate) fn calls(&self) -> Vec<Call<'_>> {
        let calls = self.nodes.iter().zip(0..).filter_map(|(node, id)| {
            let (function, namespace, key, filters) = match node.kind {
                Kind::Read(_, [namespace, key]) => (Function::Read, namespace, key, Vec::new()),
                Kind::Changes([namespace, prefix]) => (Function::Changes, namespace, prefix, Vec::new()),
                Kind::Paid([namespace, asset, to, payment]) => (Function::Paid, namespace, payment, vec![asset, to]),
                _ => return None,
            };
            Some(Call {
                function,
                namespace: self.text(namespace),
                key: self.argument(key),
                filters: filters.into_iter().map(|filter| self.argument(filter)).collect(),
                tests_absence: self.is_compared_with_null(NodeId(id)),
            })
        });
        calls.collect()
    }

    /// The value of a string literal.
    pub(super) fn text(&self, id: NodeId) -> Option<&str> {
        match id.of(&self.nodes).kind {
            Kind::Literal(Cell::String(text)) => Some(self.literals.string(text)),
            _ => None,
        }
    }

    fn is_compared_with_null(&self, id: NodeId) -> bool {
        let is_null = |operand: NodeId| matches!(operand.of(&self.nodes).kind, Kind::Literal(Cell::Null));
        self.nodes.iter().any(|node| match node.kind {
            Kind::Binary(Binary::Equal, [own, other] | [other, own]) if own.0 == id.0 => is_null(other),
            _ => false,
        })
    }

    fn argument(&self, id: NodeId) -> Argument<'_> {
        let whole = id.of(&self.nodes);
        let mut texts = Vec::new();
        let mut variables = Vec::new();
        let mut fields = Vec::new();
        let mut has_local = false;
        for node in self.nodes.iter().filter(|node| whole.encloses(node)) {
            match node.kind {
                Kind::Literal(Cell::String(text)) => texts.push(self.literals.string(text)),
                Kind::Variable(index) => variables.push(index),
                Kind::Select(_, field) => fields.push(self.literals.string(field)),
                Kind::Local(_) => has_local = true,
                _ => {}
            }
        }
        texts.sort_unstable();
        let mut first = id;
        while let Kind::Binary(Binary::Add, [left, _]) = first.of(&self.nodes).kind {
            first = left;
        }
        let start = self.text(first).unwrap_or_default();
        Argument { start, constant: whole.constant.then_some(texts), variables, fields, has_local }
    }
}
