//! Payment ids in files: how they are derived, and how programs change their spelling.

use std::collections::HashMap;

use icu_normalizer::ComposingNormalizerBorrowed;
use quipu_ledger::asset::Instruction;
use quipu_ledger::codec;
use quipu_ledger::policy::Name;
use quipu_records::is_padding;

use super::amounts::ungroup;
use crate::error::CliError;

/// A derived id is the batch's name, a dash and this many hex digits.
const DERIVED_DIGITS: usize = 23;
/// A spreadsheet keeps this many digits of a number.
const SPREADSHEET_DIGITS: usize = 15;

/// An id that depends on the batch, the payment, and how many equal payments precede it, but not on the order or the
/// spelling of the rows. It must never change, or two releases that import a file at once would both pay.
pub(super) fn derive(
    batch: &str,
    instruction: &Instruction,
    occurrences: &mut HashMap<Vec<u8>, u64>,
) -> Result<Name, CliError> {
    let content = codec::encode(instruction);
    let count = occurrences.entry(content.clone()).or_default();
    *count = count.saturating_add(1);
    let hash = quipu_client::file_hash([&content, count.to_be_bytes().as_slice()].concat().as_slice())?;
    let digits = hash.trim_start_matches("sha256:");
    Ok(Name::new(format!("{batch}-{digits:.DERIVED_DIGITS$}"))?)
}

/// The name of the batch, if `id` has the form of a derived id.
pub(super) fn batch_of(id: &str) -> Option<&str> {
    let (batch, digits) = id.rsplit_once('-')?;
    (digits.len() == DERIVED_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(batch)
}

/// Removes the differences that a reader cannot see: the result is trimmed, has single spaces, and is in Unicode NFC.
pub(super) fn normalise_text(text: &str) -> String {
    let words = Vec::from_iter(text.split(is_padding).filter(|word| !word.is_empty())).join(" ");
    ComposingNormalizerBorrowed::new_nfc().normalize(&words).into_owned()
}

/// The form in which ids are compared. It also undoes the `.0` that an integer gains in a column of floats.
pub(super) fn canonical(id: &str) -> String {
    let id = normalise_text(id);
    match id.split_once(['.', ',']).filter(|_| ungroup(&id).is_none()) {
        Some((whole, zeros)) if is_digits(whole) && zeros.bytes().all(|byte| byte == b'0') => whole.to_owned(),
        _ => id,
    }
}

/// A form that is also equal for ids that may or may not be the same. It ignores letter case, the notation of a number,
/// the quotes that keep a cell from being read as a number, and UTF-8 that was misread as Windows-1252.
pub(super) fn folded(id: &str) -> String {
    let (bytes, _, is_lossy) = encoding_rs::WINDOWS_1252.encode(id);
    let repaired = str::from_utf8(&bytes).ok().filter(|_| !is_lossy).unwrap_or(id);
    let id = canonical(repaired.trim_matches(|it| is_padding(it) || "='\"".contains(it))).to_lowercase();
    if let Some(digits) = ungroup(&id).filter(|_| id.chars().all(|it| it.is_ascii_digit() || ".,' ".contains(it))) {
        return digits.trim_start_matches('0').to_owned();
    }
    let number = id.replace(',', ".").parse::<f64>().ok().filter(|number| number.is_normal());
    number.map_or(id, |number| number.to_string())
}

/// What a spreadsheet and a JSON parser make of a [`folded`] id that has more digits than they keep.
pub(super) fn rounded(id: &str) -> Vec<String> {
    if id.len() <= SPREADSHEET_DIGITS || !is_digits(id) {
        return Vec::new();
    }
    let truncated = format!("{id:0<width$.SPREADSHEET_DIGITS$}", width = id.len());
    let float = id.parse::<f64>().map(|number| number.to_string());
    [truncated].into_iter().chain(float).collect()
}

/// Whether a spreadsheet would change the id.
pub(super) fn is_fragile(id: &str) -> bool {
    is_digits(id) && (id.len() > SPREADSHEET_DIGITS || (id.len() > 1 && id.starts_with('0')))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn padding_changes_no_form_of_an_id(id in "[0-9.e' ]{0,24}|\\PC{0,24}", padding in "[ \t\r\n]{1,3}") {
            let padded = format!("{padding}{id}{padding}");
            assert_eq!(canonical(&padded), canonical(&id));
            assert_eq!(folded(&padded), folded(&id));
            assert!(rounded(&folded(&id)).iter().all(|form| is_digits(form)));
        }
    }
}
