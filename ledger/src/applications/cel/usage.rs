//! How an expression uses its variables, as far as its syntax tree shows. This serves warnings, and is not part of consensus.

use super::heap::Cell;
use super::program::{Binary, Kind, NodeId, Program};
use super::value::Type;

/// One occurrence of a variable, with the fields that are selected from it.
pub(crate) struct Usage<'p> {
    /// The index of the host's variable.
    pub(crate) variable: usize,
    /// `["to", "owner"]` for `new.to.owner`, `new['to'].owner`, `has(new.to.owner)` or `'owner' in new.to`.
    pub(crate) fields: Vec<&'p str>,
    /// The literals that the value is compared with: the type of each, and the text of a string.
    pub(crate) literals: Vec<(Type, &'p str)>,
    /// False if the expression only compares the value with `null`, or looks up one element of it.
    pub(crate) is_whole: bool,
}

impl Program {
    /// Every occurrence of a variable of the host.
    pub(crate) fn usages(&self) -> Vec<Usage<'_>> {
        let variables = self.nodes.iter().zip(0..).filter_map(|(node, id)| match node.kind {
            Kind::Variable(variable) => Some((variable, NodeId(id))),
            _ => None,
        });
        variables.map(|(variable, id)| self.usage(variable, id)).collect()
    }

    /// Follows the variable at `inner` outwards. A node comes after its operands, so one pass finds each enclosing one.
    fn usage(&self, variable: usize, mut inner: NodeId) -> Usage<'_> {
        use Binary::{Equal, Greater, GreaterOrEqual, In, Index, Less, LessOrEqual, NotEqual};
        let mut fields = Vec::new();
        let mut others = Vec::new();
        let mut is_whole = true;
        let name = |id| self.literal(id).filter(|(kind, _)| *kind == Type::String).map(|(_, text)| text);
        for (node, id) in self.nodes.iter().zip(0..) {
            let is_inner = move |operand: NodeId| operand.0 == inner.0;
            match node.kind {
                // The parser also keeps the selection inside a `has`.
                Kind::Select(map, field) if is_inner(map) => {
                    fields.push(self.literals.string(field));
                    inner = NodeId(id);
                }
                Kind::Binary(Index, [map, key]) if is_inner(map) && name(key).is_some() => {
                    fields.extend(name(key));
                    inner = NodeId(id);
                }
                Kind::Binary(Index, [map, key]) | Kind::Binary(In, [key, map]) if is_inner(map) => {
                    fields.extend(name(key));
                    is_whole = false;
                }
                Kind::Binary(In, [element, list]) if is_inner(element) => match &list.of(&self.nodes).kind {
                    Kind::List(items) => others.extend(items.iter().copied()),
                    Kind::Map(items) => others.extend(items.iter().copied().step_by(2)),
                    _ => {}
                },
                Kind::Binary(
                    Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual,
                    [own, other] | [other, own],
                ) if is_inner(own) => {
                    others.push(other);
                    is_whole = !matches!(self.literal(other), Some((Type::Null, _)));
                }
                _ => {}
            }
        }
        Usage { variable, fields, literals: others.into_iter().filter_map(|id| self.literal(id)).collect(), is_whole }
    }

    fn literal(&self, id: NodeId) -> Option<(Type, &str)> {
        match id.of(&self.nodes).kind {
            Kind::Literal(Cell::String(text)) => Some((Type::String, self.literals.string(text))),
            Kind::Literal(cell) => Some((cell.type_of(), "")),
            Kind::List(_) => Some((Type::List, "")),
            Kind::Map(_) => Some((Type::Map, "")),
            _ => None,
        }
    }
}
