//! The language of application rules: a frozen subset of [CEL](https://github.com/google/cel-spec) with a step budget.
//!
//! Every result and every step count is part of consensus, and `FORMAT.md` specifies both. So this module has its own
//! JSON reader, decimals, patterns and dates: a library's next version could accept other inputs. It performs no I/O.
//!
//! [`Program::compile`] parses an expression. An [`Evaluator`] runs programs against a [`Budget`], and asks a [`Host`]
//! for variables and stored values at their first use. [`eval`] does both for a single expression:
//!
//! ```
//! use quipu_ledger::cel::{Budget, Value, eval};
//!
//! let invoice = Value::from_json(br#"{"net": 0.10, "tax": 0.20}"#)?;
//! let mut budget = Budget::new(100);
//! let total = eval("string(invoice.net + invoice.tax)", &[("invoice", invoice)], &mut budget)??;
//! assert_eq!((total, budget.used()), (Value::from("0.3"), 9));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Time and memory must stay proportional to the steps charged, for any expression and any value. Therefore values
//! live in an arena (`heap`) and are never copied when passed on, and an error is only put into words at the end.

mod budget;
mod calls;
mod date;
mod decimal;
mod error;
mod evaluator;
mod functions;
mod heap;
mod host;
mod json;
mod lexer;
mod parser;
mod pattern;
mod program;
mod relevance;
mod scan;
mod trace;
mod transaction;
mod usage;
mod value;

pub use self::budget::Budget;
pub(crate) use self::calls::{Call, Function};
pub use self::decimal::Decimal;
pub use self::error::{BUDGET_EXHAUSTED, CompileError, Error, ErrorKind, JsonError, error_code};
pub use self::evaluator::Evaluator;
pub use self::host::{Binding, Host, ReadError, Stored};
pub use self::program::Program;
pub(crate) use self::relevance::Known;
pub use self::trace::Part;
pub(crate) use self::usage::Usage;
pub use self::value::{Type, Value};

/// The maximum length of an expression.
pub const MAX_SOURCE_BYTES: usize = 4096;
/// The budget of `quipu rules eval`.
pub const EVAL_STEPS: u64 = 1_000_000;

/// Compiles and evaluates an expression outside a rule. An unbound variable, `get` and `raw` are evaluation errors.
///
/// Each binding's name must be an identifier. If a name is repeated, the last binding counts.
pub fn eval(
    source: &str,
    bindings: &[(&str, Value)],
    budget: &mut Budget,
) -> Result<Result<Value, Error>, CompileError> {
    let names: Vec<&str> = bindings.iter().map(|(name, _)| *name).collect();
    if let Some(name) = names.iter().find(|name| !lexer::is_word(name)) {
        let message = format!("cannot bind {name:?}: a name has letters, digits and `_`, and no leading digit");
        return Err(CompileError::new(source, 0, message));
    }
    let program = parser::parse(source, &names, parser::UnknownNames::Allow).map_err(|error| *error)?;
    Ok(Evaluator::new(&mut host::Bindings(bindings), budget).evaluate(&program))
}
