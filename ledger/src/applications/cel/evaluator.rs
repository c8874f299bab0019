//! Walks a syntax tree: the order of evaluation, macros, and the absorption of errors.

use super::budget::{Budget, steps_for};
use super::error::{Error, ErrorKind, Fault};
use super::functions::{self, NO_SUCH_KEY};
use super::heap::{Cell, Heap, Span};
use super::host::{Host, Inputs};
use super::pattern::{Pattern, State};
use super::program::{Kind, Macro, Node, NodeId, Program};
use super::trace::{Part, Trace};
use super::transaction;
use super::value::Value;

/// Evaluates the rules of one operation. They share its inputs, so they must be compiled with the same variables.
pub struct Evaluator<'a> {
    inputs: Inputs<'a>,
    budget: &'a mut Budget,
    heap: Heap<'a>,
    /// The running program.
    nodes: &'a [Node],
    /// The variables of the running macros, the outermost first.
    locals: Vec<Cell>,
    /// The latest error and its node. Keeping it here keeps each node's result small.
    failure: (Fault, NodeId),
    pattern_states: Vec<State>,
    trace: Option<Trace>,
}

/// A node gave no value, and `Evaluator::failure` says why.
struct Failed;

type Evaluated<T = Cell> = Result<T, Failed>;

impl<'a> Evaluator<'a> {
    /// An evaluator that has loaded nothing yet.
    pub fn new(host: &'a mut dyn Host, budget: &'a mut Budget) -> Self {
        Self {
            inputs: Inputs::new(host),
            budget,
            heap: Heap::new(),
            nodes: &[],
            locals: Vec::new(),
            failure: (Fault::Fatal, NodeId(0)),
            pattern_states: Vec::new(),
            trace: None,
        }
    }

    /// Evaluates a condition. A result that is not a bool is an error.
    pub fn check(&mut self, program: &'a Program) -> Result<bool, Error> {
        self.run(program, Self::condition)
    }

    /// Like [`Self::check`], and also returns the parts that were evaluated, each before its own parts.
    ///
    /// A macro contributes one iteration: the one that decided, or else the first that failed, or else the last.
    pub fn explain(&mut self, program: &'a Program) -> (Result<bool, Error>, Vec<Part>) {
        self.trace = Some(Trace::default());
        let verdict = self.check(program);
        (verdict, self.trace.take().unwrap_or_default().into_parts(&self.heap))
    }

    /// Makes later calls of `get` and `raw` pay for their values again.
    pub(crate) fn forget_stored_values(&mut self) {
        self.inputs.stored.clear();
    }

    /// Evaluates an expression of any type.
    pub(super) fn evaluate(&mut self, program: &'a Program) -> Result<Value, Error> {
        self.run(program, Self::eval).map(|cell| self.heap.export(cell))
    }

    fn run<T>(&mut self, program: &'a Program, eval: fn(&mut Self, NodeId) -> Evaluated<T>) -> Result<T, Error> {
        self.nodes = &program.nodes;
        self.heap.literals = &program.literals;
        eval(self, program.root).map_err(|Failed| {
            let (fault, id) = self.failure;
            Error { kind: fault.kind(), span: id.of(self.nodes).span.range(), message: fault.message() }
        })
    }

    fn fail<T>(&mut self, id: NodeId, fault: Fault) -> Evaluated<T> {
        self.failure = (fault, id);
        Err(Failed)
    }

    fn eval(&mut self, id: NodeId) -> Evaluated {
        if self.trace.is_some() { self.traced(id) } else { self.node(id) }
    }

    #[cold]
    fn traced(&mut self, id: NodeId) -> Evaluated {
        let entered = self.trace.as_mut().map(|trace| trace.enter(id, self.nodes));
        let result = self.node(id);
        if let Some((trace, entered)) = self.trace.as_mut().zip(entered) {
            trace.leave(entered, result.as_ref().copied().map_err(|Failed| self.failure.0));
        }
        result
    }

    fn node(&mut self, id: NodeId) -> Evaluated {
        self.budget.charge(1).or_else(|fault| self.fail(id, fault))?;
        // `?` passes on the error of an operand, and `result` holds this node's own.
        let result = match id.of(self.nodes).kind {
            Kind::Literal(cell) => return Ok(cell),
            Kind::Local(index) => return Ok(*self.locals.get(index).expect("the parser found the enclosing macro")),
            Kind::Variable(index) => self.inputs.variable(index, &mut self.heap, self.budget),
            Kind::Unbound => Err(Fault::Invalid("the variable is not bound")),
            Kind::List(ref items) => functions::build_list(self.push_all(items)?, &mut self.heap, self.budget),
            Kind::Map(ref items) => {
                let start = self.push_all(items)?;
                self.budget.charge(self.heap.pending_weight(start)).and_then(|()| self.heap.finish_map(start))
            }
            Kind::Select(map, name) => self.field(map, name)?.and_then(|found| found.ok_or(NO_SUCH_KEY)),
            Kind::Has(map, name) => self.field(map, name)?.map(|found| Cell::bool(found.is_some())),
            Kind::Unary(function, a) => functions::unary(function, self.eval(a)?, &mut self.heap, self.budget),
            Kind::Binary(function, [a, b]) => {
                functions::binary(function, self.eval(a)?, self.eval(b)?, &mut self.heap, self.budget)
            }
            Kind::Read(form, [namespace, key]) => {
                let operands = [self.eval(namespace)?, self.eval(key)?];
                self.inputs.read(form, operands, &mut self.heap, self.budget)
            }
            Kind::Changes(operands) => self.ask_host(operands, transaction::changes)?,
            Kind::Paid(operands) => self.ask_host(operands, transaction::paid)?,
            Kind::Matches(text, ref pattern) => self.eval(text).map(|text| self.matches(text, pattern))?,
            Kind::Logic(deciding, operands) => return self.decide(deciding, operands, Self::condition),
            Kind::Conditional([condition, then, otherwise]) => {
                let branch = if self.condition(condition)? { then } else { otherwise };
                return self.eval(branch);
            }
            Kind::Macro(which, operands) => return self.run_macro(id, which, operands),
        };
        result.or_else(|fault| self.fail(id, fault))
    }

    /// Evaluates the operands, charges their weights, and calls `function`.
    #[inline(never)]
    fn ask_host<const N: usize>(
        &mut self,
        operands: [NodeId; N],
        function: impl FnOnce([Cell; N], &mut dyn Host, &mut Heap<'_>, &mut Budget) -> Result<Cell, Fault>,
    ) -> Evaluated<Result<Cell, Fault>> {
        let mut cells = [Cell::Null; N];
        for (cell, operand) in cells.iter_mut().zip(operands) {
            *cell = self.eval(operand)?;
        }
        let charged = self.budget.charge(cells.iter().map(|cell| self.heap.weight(*cell)).sum());
        Ok(charged.and_then(|()| function(cells, self.inputs.host, &mut self.heap, self.budget)))
    }

    fn condition(&mut self, id: NodeId) -> Evaluated<bool> {
        match self.eval(id)? {
            Cell::False => Ok(false),
            Cell::True => Ok(true),
            other => self.fail(id, other.is_not("a bool")),
        }
    }

    /// Adds the values of `items` to the heap's pending items, and returns where they start.
    fn push_all(&mut self, items: &[NodeId]) -> Evaluated<usize> {
        let start = self.heap.pending.len();
        items.iter().try_for_each(|item| self.eval(*item).map(|cell| self.heap.pending.push(cell))).map(|()| start)
    }

    fn field(&mut self, map: NodeId, name: Span) -> Evaluated<Result<Option<Cell>, Fault>> {
        let map = self.eval(map)?;
        Ok(self.budget.charge(steps_for(name.len())).and_then(|()| match map {
            Cell::Map(items) => Ok(self.heap.lookup(items, Cell::String(name))),
            _ => Err(map.is_not("a map")),
        }))
    }

    #[inline(never)]
    fn matches(&mut self, text: Cell, pattern: &Pattern) -> Result<Cell, Fault> {
        self.budget.charge(1)?; // for the pattern's literal
        let Cell::String(text) = text else {
            return Err(text.is_not("a string"));
        };
        self.budget.charge(pattern.cost(text.len(), self.budget.is_level_6))?;
        Ok(Cell::bool(pattern.is_match(self.heap.string(text), &mut self.pattern_states)))
    }

    /// `&&`, `||`, `all` and `exists`: tests operands until one gives `deciding`, and then ignores earlier errors.
    fn decide<T>(
        &mut self,
        deciding: bool,
        operands: impl IntoIterator<Item = T>,
        mut test: impl FnMut(&mut Self, T) -> Evaluated<bool>,
    ) -> Evaluated {
        let pending = self.heap.pending.len();
        let mut first_failure = None;
        for operand in operands {
            match test(self, operand) {
                Ok(value) if value == deciding => return Ok(Cell::bool(deciding)),
                Ok(_) => {}
                Err(Failed) if self.failure.0.kind() != ErrorKind::Evaluation => return Err(Failed),
                Err(Failed) => {
                    // The items of a list that the error interrupted must not end up in an enclosing list.
                    self.heap.pending.truncate(pending);
                    first_failure.get_or_insert(self.failure);
                }
            }
        }
        first_failure.map_or(Ok(Cell::bool(!deciding)), |(fault, id)| self.fail(id, fault))
    }

    #[inline(never)]
    fn run_macro(&mut self, id: NodeId, which: Macro, [receiver, body]: [NodeId; 2]) -> Evaluated {
        let items = match self.eval(receiver)? {
            Cell::List(items) => items.range().step_by(1),
            Cell::Map(items) => items.range().step_by(2),
            other => return self.fail(receiver, other.is_not("a list or map")),
        };
        let first_part = self.trace.as_ref().map_or(0, Trace::len);
        if let Macro::All | Macro::Exists = which {
            return self.quantify(which == Macro::Exists, items, body, first_part);
        }
        let start = self.heap.pending.len();
        for item in items {
            let kept = self.iterate(item, first_part, |this| match which {
                Macro::Map => this.eval(body).map(Some),
                _ => Ok(this.condition(body)?.then(|| this.heap.item(item))),
            })?;
            self.heap.pending.extend(kept);
        }
        if which == Macro::ExistsOne {
            return Ok(Cell::bool(self.heap.pending.drain(start..).len() == 1));
        }
        functions::build_list(start, &mut self.heap, self.budget).or_else(|fault| self.fail(id, fault))
    }

    /// `all` or `exists`.
    fn quantify(
        &mut self,
        deciding: bool,
        items: impl Iterator<Item = usize>,
        body: NodeId,
        first_part: usize,
    ) -> Evaluated {
        // The trace keeps the first failed iteration, which ends here, in case its error is the result.
        let mut failed_end = None;
        let result = self.decide(deciding, items, |this, item| {
            this.iterate(item, failed_end.unwrap_or(first_part), |this| this.condition(body))
                .inspect_err(|_| failed_end = failed_end.or(this.trace.as_ref().map(Trace::len)))
        });
        if let Some((trace, end)) = self.trace.as_mut().zip(failed_end) {
            if result.is_err() && (self.failure.0.kind() == ErrorKind::Evaluation || end == trace.len()) {
                trace.forget(end..);
            } else {
                trace.forget(first_part..end);
            }
        }
        result
    }

    /// Runs a macro's body for the heap's item `item`. In a trace, it replaces the parts from `first_part` on.
    fn iterate<T>(&mut self, item: usize, first_part: usize, body: impl FnOnce(&mut Self) -> T) -> T {
        if let Some(trace) = &mut self.trace {
            trace.forget(first_part..);
        }
        self.locals.push(self.heap.item(item));
        let result = body(self);
        self.locals.pop();
        result
    }
}
