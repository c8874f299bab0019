//! Records the values of an expression's parts, to explain a verdict.

use std::ops::{Range, RangeBounds};

use super::error::Fault;
use super::heap::{Cell, Heap, Span};
use super::program::{Kind, Node, NodeId};

const MAX_VALUE_CHARS: usize = 200;

/// An evaluated part of an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Part {
    /// The bytes of the source that hold the part.
    pub span: Range<usize>,
    /// The number of listed parts that enclose it.
    pub depth: usize,
    /// Its value as CEL text, cut after 200 characters, or its error.
    pub value: Result<String, String>,
}

#[derive(Default)]
pub(super) struct Trace {
    /// The span, depth and result of each part.
    parts: Vec<(Span, usize, Result<Cell, Fault>)>,
    /// The nodes that are being evaluated, the root first.
    path: Vec<NodeId>,
    depth: usize,
}

impl Trace {
    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn forget(&mut self, parts: impl RangeBounds<usize>) {
        self.parts.drain(parts);
    }

    /// Notes the start of a node, and returns the index of its part.
    ///
    /// These get none, because they would only add noise: a constant, the `new` of `new.status`, and the `a && b` of
    /// `a && b && c`.
    pub(super) fn enter(&mut self, id: NodeId, nodes: &[Node]) -> Option<usize> {
        let node = id.of(nodes);
        let noise = self.path.last().is_some_and(|parent| match (&parent.of(nodes).kind, &node.kind) {
            (Kind::Select(..) | Kind::Has(..), Kind::Variable(_)) => true,
            (Kind::Logic(outer, _), Kind::Logic(inner, _)) => outer == inner,
            _ => node.constant,
        });
        self.path.push(id);
        (!noise).then_some(self.parts.len()).inspect(|_| {
            self.parts.push((node.span, self.depth, Ok(Cell::Null)));
            self.depth = self.depth.saturating_add(1);
        })
    }

    pub(super) fn leave(&mut self, part: Option<usize>, result: Result<Cell, Fault>) {
        self.path.pop();
        if let Some((_, depth, value)) = part.and_then(|index| self.parts.get_mut(index)) {
            self.depth = *depth;
            *value = result;
        }
    }

    pub(super) fn into_parts(self, heap: &Heap<'_>) -> Vec<Part> {
        let show = |cell| {
            // Each exported value shows as at least one character, so what the export omits lies beyond the cut.
            let mut text = heap.export_start(cell, &mut { MAX_VALUE_CHARS + 1 }).to_string();
            if let Some((cut, _)) = text.char_indices().nth(MAX_VALUE_CHARS) {
                text.replace_range(cut.., "...");
            }
            text
        };
        let parts = self.parts.into_iter();
        parts
            .map(|(span, depth, value)| Part {
                span: span.range(),
                depth,
                value: value.map(show).map_err(Fault::message),
            })
            .collect()
    }
}
