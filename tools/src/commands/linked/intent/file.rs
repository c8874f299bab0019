//! Intent files, which the signers pass around. Their comments are for people, and no command trusts them.

use std::path::Path;

use quipu_genesis::file;
use quipu_ledger::codec;
use quipu_ledger::intent::SignedIntent;

use crate::error::CliError;
use crate::input;

const HEADER: &str = "quipu-intent 1";
const MAX_FILE_BYTES: usize = 1024 * 1024;
/// A description beyond this length is cut, so that the file stays within its limit.
const MAX_COMMENT_BYTES: usize = 256 * 1024;

pub(super) fn read(path: &Path) -> Result<SignedIntent, CliError> {
    let bytes = input::read(path, MAX_FILE_BYTES)?;
    let parsed =
        bytes.map_or_else(|| Err(format!("an intent file has at most {MAX_FILE_BYTES} bytes")), |bytes| parse(&bytes));
    parsed.map_err(|problem| {
        CliError::usage(format!("{}: {problem}", input::name(path)))
            .hint("get the file again, or write one with `quipu intent new`")
    })
}

/// Writes a file with `description` as its comments. Fails if the file exists, unless `replace` is set.
pub(super) fn write(path: &Path, signed: &SignedIntent, description: &str, replace: bool) -> Result<(), CliError> {
    let write = if replace { file::replace } else { file::create };
    Ok(write(path, &format(signed, description))?)
}

fn format(signed: &SignedIntent, description: &str) -> String {
    let description = description.get(..description.floor_char_boundary(MAX_COMMENT_BYTES)).unwrap_or_default();
    let comments = Vec::from_iter(description.lines().take(1_000).map(|line| format!("# {line}\n"))).concat();
    format!("{HEADER}\n{comments}intent {}\n", hex::encode(codec::encode(signed)))
}

fn parse(bytes: &[u8]) -> Result<SignedIntent, String> {
    let text = str::from_utf8(bytes).map_err(|_| "it is not text; if it is a receipt, use `quipu receipt verify`")?;
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1_usize..);
    let mut lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    if lines.next().is_none_or(|(line, _)| line != HEADER) {
        return Err(format!("it is not an intent file, which begins with `{HEADER}`"));
    }
    let (line, number) = lines.next().ok_or("it ends before the line `intent`")?;
    let encoded = line.strip_prefix("intent ").and_then(|digits| hex::decode(digits).ok());
    let encoded = encoded.ok_or_else(|| format!("line {number} is not `intent` followed by hex digits"))?;
    let signed = SignedIntent::decode(&encoded).map_err(|error| format!("line {number} is damaged: {error}"))?;
    signed.intent.check().map_err(|error| format!("line {number}: {error}"))?;
    lines.next().map_or(Ok(signed), |(_, number)| Err(format!("line {number} follows the end of the intent")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{NetworkId, TimeMs};
    use quipu_crypto::key::SecretKey;
    use quipu_ledger::intent::{Intent, Leg};
    use quipu_ledger::operation::{Namespace, Operation};

    use super::*;

    fn sample() -> SignedIntent {
        let key = SecretKey::from_seed([1; 32]);
        let network = NetworkId(Hash::ZERO);
        let operations = vec![Operation::Delete { namespace: Namespace::new("a").unwrap(), key: vec![1] }];
        let legs = vec![Leg { network, signer: key.public(), operations }];
        let mut signed = SignedIntent::new(Intent { nonce: [2; 16], deadline: TimeMs(3), home: network, legs });
        assert!(signed.sign(&key));
        signed
    }

    proptest! {
        #[test]
        fn no_description_changes_the_intent_also_when_saved_on_windows(description in "(?s).*") {
            let text = format(&sample(), &format!("{description}\nintent 00"));
            prop_assert_eq!(parse(text.as_bytes()), Ok(sample()));
            let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            prop_assert_eq!(parse(saved.as_bytes()), Ok(sample()));
        }

        #[test]
        fn a_changed_file_is_refused_or_lacks_a_signature(index: prop::sample::Index, byte: u8) {
            let mut bytes = format(&sample(), "").into_bytes();
            *index.get_mut(&mut bytes) = byte;
            if let Ok(signed) = parse(&bytes) {
                prop_assert!(signed == sample() || !signed.is_complete());
            }
        }
    }
}
