//! Whether a variable can still matter once some inputs are known. This serves warnings, and is not part of consensus.

use super::program::{Binary, Kind, NodeId, Program, Unary};

/// What is known about the inputs of an expression.
pub(crate) struct Known<'a> {
    /// The names of the host's variables.
    pub(crate) names: &'a [&'a str],
    /// Variables and fields that are strings, each with its value, as in `("new.action", "transfer")`.
    pub(crate) texts: &'a [(&'a str, &'a str)],
    /// A variable that is a map, and all its fields.
    pub(crate) map: (&'a str, &'a [&'a str]),
}

impl Program {
    /// Whether the variable `name` occurs outside the parts that `known` decides or skips.
    pub(crate) fn depends_on(&self, name: &str, known: &Known<'_>) -> bool {
        let settled = Vec::from_iter(self.nodes.iter().zip(0..).filter_map(|(node, id)| match node.kind {
            Kind::Conditional([condition, then, otherwise]) => {
                let skipped = if self.truth(condition, known)? { otherwise } else { then };
                Some(skipped.of(&self.nodes))
            }
            _ => self.truth(NodeId(id), known).map(|_| node),
        }));
        self.nodes.iter().any(|node| {
            matches!(node.kind, Kind::Variable(index) if known.names.get(index).is_some_and(|own| *own == name))
                && !settled.iter().any(|part| part.encloses(node))
        })
    }

    /// The value of a condition, if `known` decides it.
    fn truth(&self, id: NodeId, known: &Known<'_>) -> Option<bool> {
        let equal = |left, right| Some(self.known_text(left, known)? == self.known_text(right, known)?);
        match id.of(&self.nodes).kind {
            Kind::Unary(Unary::Not, operand) => self.truth(operand, known).map(|value| !value),
            Kind::Logic(decisive, operands) => match operands.map(|operand| self.truth(operand, known)) {
                values if values.contains(&Some(decisive)) => Some(decisive),
                [Some(_), Some(_)] => Some(!decisive),
                _ => None,
            },
            Kind::Has(map, field) => {
                let (variable, fields) = known.map;
                let field = self.literals.string(field);
                (self.path(map, known)? == variable).then(|| fields.contains(&field))
            }
            Kind::Binary(Binary::Equal, [left, right]) => equal(left, right),
            Kind::Binary(Binary::NotEqual, [left, right]) => equal(left, right).map(|value| !value),
            Kind::Binary(Binary::In, [element, list]) => match &list.of(&self.nodes).kind {
                Kind::List(items) => items.iter().try_fold(false, |found, item| Some(found || equal(element, *item)?)),
                _ => None,
            },
            _ => None,
        }
    }

    fn known_text<'a>(&'a self, id: NodeId, known: &Known<'a>) -> Option<&'a str> {
        self.text(id).or_else(|| {
            let path = self.path(id, known)?;
            known.texts.iter().find(|(own, _)| *own == path).map(|(_, text)| *text)
        })
    }

    /// The name of a variable, followed by the fields that are selected from it.
    fn path(&self, id: NodeId, known: &Known<'_>) -> Option<String> {
        match id.of(&self.nodes).kind {
            Kind::Variable(index) => known.names.get(index).map(|name| (*name).to_owned()),
            Kind::Select(map, field) => Some(format!("{}.{}", self.path(map, known)?, self.literals.string(field))),
            _ => None,
        }
    }
}
