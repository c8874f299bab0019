//! Errors of the `private` subcommands: their exit codes, and keeping secrets out of their messages.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use quipu_client::ProofError;
use quipu_client::linked::LinkedError;
use quipu_client::private::PrivateError;
use quipu_crypto::key_file::redact::has_key;

use crate::error::{CliError, ExitKind};

impl From<PrivateError> for CliError {
    fn from(error: PrivateError) -> Self {
        let exit = match error {
            PrivateError::Invalid(_) => return Self::usage(error),
            PrivateError::Read(cause) => return cause.into(),
            PrivateError::Write(cause) => {
                let message = cause.to_string();
                return Self::from(LinkedError::Write(String::new(), cause)).with_message(message);
            }
            PrivateError::Mismatch(_) | PrivateError::Proof(ProofError::Invalid(_)) => ExitKind::Verification,
            PrivateError::NotFound(_)
            | PrivateError::Erased(_)
            | PrivateError::NotAReader(_)
            | PrivateError::NotInVault(_) => ExitKind::NotFound,
            PrivateError::Vault(..) | PrivateError::Proof(ProofError::TimedOut) => ExitKind::Unavailable,
            PrivateError::NotOwner(_) | PrivateError::NotAMember | PrivateError::Conflict(_) => ExitKind::Rejected,
            _ => ExitKind::Failure,
        };
        Self::new(exit, error.code(), error)
    }
}

/// Fails if an argument, or a variable that should hold a path, contains a secret key, which other errors would repeat.
pub(crate) fn refuse_identities(args: &[OsString]) -> Result<(), CliError> {
    let variables = ["QUIPU_IDENTITY", "QUIPU_KEY", "QUIPU_VAULT"].map(std::env::var_os);
    let mut given = args.iter().chain(variables.iter().flatten());
    if given.any(|text| has_key(&text.to_string_lossy())) {
        return Err(CliError::usage("an argument or a QUIPU_ variable contains a secret key")
            .hint("pass the path of its file with --identity or --key; other users can see a command line"));
    }
    Ok(())
}

/// Removes an unexpected argument from a usage error, because it may be a value. A mistyped option's name stays.
pub(crate) fn hide_stray_argument(error: &mut clap::Error) {
    let stray = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let is_option = stray.is_some_and(|stray| matches!(stray.as_bytes(), [b'-', b'-', b'a'..=b'z', ..]));
    if error.kind() == ErrorKind::UnknownArgument && !is_option {
        let tip = "it may be secret, so it is hidden; use --value-file for the value, and commas between readers";
        error.insert(ContextKind::InvalidArg, ContextValue::String("...".to_owned()));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
}
