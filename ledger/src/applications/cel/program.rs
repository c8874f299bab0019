//! A compiled expression: its syntax tree, with all names resolved.

use super::heap::{Cell, Pool, Span};
use super::pattern::Pattern;

/// A compiled expression. Its memory is proportional to the length of its source.
#[derive(Clone, Debug)]
pub struct Program {
    pub(super) nodes: Vec<Node>,
    pub(super) root: NodeId,
    pub(super) literals: Pool,
}

impl Program {
    /// Whether the expression contains a call of `get` or `raw`.
    pub fn reads(&self) -> bool {
        self.nodes.iter().any(|node| matches!(node.kind, Kind::Read(..)))
    }

    /// Whether the expression has a function or a pattern that protocol level 5 lacks.
    pub(crate) fn needs_level_6(&self) -> bool {
        use Unary::{Distinct, LowerAscii, Sha256, Sum, UpperAscii};
        self.nodes.iter().any(|node| match &node.kind {
            Kind::Changes(_) | Kind::Paid(_) | Kind::Unary(Sha256 | Sum | Distinct | LowerAscii | UpperAscii, _) => {
                true
            }
            Kind::Matches(_, pattern) => pattern.needs_level_6(),
            _ => false,
        })
    }

    /// The indexes of the host's variables that the expression names.
    pub(crate) fn variables(&self) -> impl Iterator<Item = usize> {
        self.nodes.iter().filter_map(|node| match node.kind {
            Kind::Variable(index) => Some(index),
            _ => None,
        })
    }
}

/// The position of a node in its program. Each node takes at least one byte of the source.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeId(pub(super) u16);

#[expect(clippy::indexing_slicing, reason = "the parser makes an id only for a node that it has added")]
impl NodeId {
    pub(super) fn of(self, nodes: &[Node]) -> &Node {
        &nodes[usize::from(self.0)]
    }

    pub(super) fn of_mut(self, nodes: &mut [Node]) -> &mut Node {
        &mut nodes[usize::from(self.0)]
    }
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) kind: Kind,
    /// Its place in the source, without enclosing parentheses.
    pub(super) span: Span,
    /// The depth of its subtree, with enclosing parentheses.
    pub(super) depth: u8,
    /// Whether it is a literal, or a list or map of constants. A trace leaves those out.
    pub(super) constant: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Literal(Cell),
    /// A variable of the host, by its index.
    Variable(usize),
    /// The variable of an enclosing macro, counted from the outermost.
    Local(usize),
    Unbound,
    List(Box<[NodeId]>),
    /// Keys and values in turn.
    Map(Box<[NodeId]>),
    Select(NodeId, Span),
    Has(NodeId, Span),
    Unary(Unary, NodeId),
    Binary(Binary, [NodeId; 2]),
    /// The value that decides, so `true` for `||` and `false` for `&&`, and the operands.
    Logic(bool, [NodeId; 2]),
    Conditional([NodeId; 3]),
    /// The receiver and the body.
    Macro(Macro, [NodeId; 2]),
    Matches(NodeId, Box<Pattern>),
    /// `get` or `raw`, with the namespace and the key.
    Read(Form, [NodeId; 2]),
    /// The namespace and the prefix.
    Changes([NodeId; 2]),
    /// The namespace, the asset, the payee and the id.
    Paid([NodeId; 4]),
}

/// The operators and functions with one operand.
#[derive(Clone, Copy, Debug)]
pub(super) enum Unary {
    Not,
    Negate,
    Type,
    Dyn,
    Size,
    Int,
    Decimal,
    String,
    Bytes,
    Bool,
    UnixMs,
    Sha256,
    Sum,
    Distinct,
    LowerAscii,
    UpperAscii,
}

/// The operators and functions that always evaluate two operands.
#[derive(Clone, Copy, Debug)]
pub(super) enum Binary {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Index,
    Contains,
    StartsWith,
    EndsWith,
    Split,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    Map,
}

/// How an expression sees a stored value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    Json,
    Bytes,
}
