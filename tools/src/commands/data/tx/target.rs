//! The key that `tx put` and `tx delete` change, and the condition for the change.

use clap::Args;
use quipu_ledger::operation::{Condition, Namespace, Operation, Version};

use crate::error::CliError;
use crate::output::format::{read_bytes, read_namespace, read_version};

/// The key to change, and at most one condition on it.
#[derive(Args, Debug)]
pub(super) struct KeyArgs {
    /// The key to change.
    key: String,
    /// The namespace to write to.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    pub(super) namespace: Namespace,
    /// Interpret the key and any values as hex instead of text.
    #[arg(long)]
    pub(super) hex: bool,
    /// Write only if the key does not exist.
    #[arg(long, group = "condition")]
    if_absent: bool,
    /// Write only if the key exists.
    #[arg(long, group = "condition")]
    if_present: bool,
    /// Write only if the key's current value has this version, as shown by `quipu history` or `quipu get --output
    /// json`.
    #[arg(long, group = "condition", value_name = "HEIGHT.POSITION", value_parser = read_version)]
    if_version: Option<Version>,
    /// Write only if the key's current value is VALUE.
    #[arg(long, group = "condition", value_name = "VALUE")]
    if_value: Option<String>,
}

impl KeyArgs {
    /// The `require` for the condition, if there is one, followed by the operation that `write` makes.
    pub(super) fn operations(
        &self,
        write: impl FnOnce(Namespace, Vec<u8>) -> Operation,
    ) -> Result<Vec<Operation>, CliError> {
        let key = read_bytes(&self.key, self.hex)?;
        let require = self.condition()?.map(|condition| Operation::Require {
            namespace: self.namespace.clone(),
            key: key.clone(),
            condition,
        });
        Ok(require.into_iter().chain([write(self.namespace.clone(), key)]).collect())
    }

    fn condition(&self) -> Result<Option<Condition>, CliError> {
        Ok(match (&self.if_version, &self.if_value) {
            _ if self.if_absent => Some(Condition::Absent),
            _ if self.if_present => Some(Condition::Present),
            (Some(version), _) => Some(Condition::Version(*version)),
            (_, Some(value)) => Some(Condition::Value(read_bytes(value, self.hex)?)),
            (None, None) => None,
        })
    }
}
