//! Passing the blocks of a verification to its caller, so that a summary describes exactly the data that was verified.

use crate::applications::policy::Detail;
use crate::applications::rule_list::DetailText;
use crate::chain::block::Block;
use crate::chain::result::Outcome;

/// A function that gets each block above block 0 whose body is read, in order. That includes all membership blocks.
/// Some checks come later, so the blocks are verified only if the report has no findings.
pub type BlockObserver<'a> = &'a mut dyn FnMut(ObservedBlock<'_>);

/// A block that has passed the chain rules.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ObservedBlock<'a> {
    /// The block.
    pub block: &'a Block,
    /// The outcomes from the replay, or those that a partial copy has stored. Empty if there are neither.
    pub outcomes: &'a [Outcome],
    /// The position and the precise cause of each refusal by a policy or a rule. Empty unless this run executed the block.
    pub details: &'a [(u32, Detail)],
    /// Like `details`, with the name of each rule that refused a transaction or an intent.
    pub rules: &'a [(u32, DetailText)],
}
