//! The file of `quipu member add --file`: one member in each row. The reader of `tx import` handles the formats.

use std::collections::BTreeMap;
use std::path::Path;

use quipu_crypto::key::{KeyError, PublicKey};
use quipu_crypto::key_file::{self, KeyFileError};
use quipu_genesis::diagnostic::GenesisProblem;
use quipu_genesis::text::check_name;
use quipu_ledger::display::quoted;
use quipu_ledger::limits::MAX_MEMBERS;
use quipu_ledger::membership::{Member, Membership};
use quipu_records::{InputDiagnostics, InputError, RecordFileArgs, RecordInput, Row, Rows};
use serde_json::Value;

use super::{RolesError, read_roles};
use crate::commands::governance::organisation::has_organisation;
use crate::commands::governance::reconfigure::{key_holder, printable};
use crate::error::CliError;
use crate::session::keys::parse_public;

/// Maximum length of a field's value, in bytes. It is enough for a member's maximum number of roles, and for any path.
const MAX_FIELD_BYTES: usize = 8 * 1024;

/// The rows of a members file, each valid by itself.
pub(super) struct MembersFile {
    input: RecordInput,
    /// Each member with its line. The organisation and the roles are empty if the row does not give them.
    rows: Vec<(u64, Member)>,
    findings: InputDiagnostics,
}

impl MembersFile {
    /// Reads from 1 to [`MAX_MEMBERS`] rows.
    pub(super) fn read(path: &Path, options: &RecordFileArgs) -> Result<Self, CliError> {
        let input = RecordInput::open(path)?;
        let dir = path.parent().unwrap_or(path);
        let mut reader = Rows::open(&input, options, "name")?;
        let mut rows = Vec::new();
        for row in &mut reader {
            let row = row?;
            let line = row.line;
            let row_error = |text: String| CliError::from(input.error(InputError::at(line, printable(&text))));
            if rows.len() == MAX_MEMBERS {
                return Err(row_error(format!("is one member too many: the limit is {MAX_MEMBERS}")));
            }
            rows.push((line, read_member(row, dir).map_err(|error| row_error(error.to_string()))?));
        }
        if rows.is_empty() {
            let hint = "write a header such as name,key,roles and one row for each member";
            return Err(input.error(InputError::whole("has no members").with_hint(hint)).into());
        }
        let findings = reader.findings().clone();
        Ok(Self { input, rows, findings })
    }

    /// Whether a row names no organisation.
    pub(super) fn lacks_organisation(&self) -> bool {
        self.rows.iter().any(|(_, member)| member.organisation.is_empty())
    }

    /// Adds the members, with `organisation` and `roles` as defaults. Returns warnings.
    #[allow(deprecated, reason = "this builds a membership block")]
    pub(super) fn add_to(
        &self,
        membership: &mut Membership,
        organisation: &str,
        roles: &[String],
    ) -> Result<Vec<String>, CliError> {
        // The lines of the members added so far, by key.
        let mut lines: BTreeMap<PublicKey, u64> = BTreeMap::new();
        let mut findings = self.findings.clone();
        for (line, mut member) in self.rows.iter().cloned() {
            if member.organisation.is_empty() {
                organisation.clone_into(&mut member.organisation);
            }
            if member.roles.is_empty() {
                member.roles = roles.to_vec();
            }
            if membership.members.contains(&member) {
                let text = "repeats an earlier row or an existing member; skipped";
                findings.warn_at(line, text);
                continue;
            }
            if let Some(text) = conflict(membership, &lines, &member) {
                return Err(self.input.error(InputError::at(line, printable(&text))).into());
            }
            lines.insert(member.key, line);
            membership.members.push(member);
        }
        Ok([findings.notes(), &findings.warnings()].concat())
    }
}

/// Why `member` cannot be added, as the rest of the sentence "line N ...".
#[allow(deprecated, reason = "this checks a membership block")]
fn conflict(membership: &Membership, lines: &BTreeMap<PublicKey, u64>, member: &Member) -> Option<String> {
    let location = |key| lines.get(key).map_or("the network".to_owned(), |line| format!("line {line}"));
    if let Some(other) = membership.members.iter().find(|other| other.name == member.name) {
        let name = &member.name;
        let location = location(&other.key);
        return Some(format!("names '{name}', who is in {location} with another key, organisation or roles"));
    }
    if let Some(holder) = key_holder(membership, &member.key) {
        return Some(format!("has the key of {holder} in {}", location(&member.key)));
    }
    let is_known = has_organisation(&member.organisation)(membership);
    let name = quoted(&member.organisation);
    (!is_known).then(|| format!("names the organisation {name}, which does not exist"))
}

/// Why a row is not a member. The message completes the sentence "line N ...".
#[derive(Debug, thiserror::Error)]
enum MemberRowError {
    #[error("is not a JSON object: {0}")]
    NotAnObject(serde_json::Error),
    #[error("has the field {}; only name, key, roles and organisation are known", quoted(.0))]
    UnknownField(String),
    #[error("has a field {0} that is not text of up to {MAX_FIELD_BYTES} bytes")]
    NotText(&'static str),
    #[error("has the field {0} twice")]
    RepeatedField(&'static str),
    #[error("is not valid: {0}")]
    Name(GenesisProblem),
    #[error("is not valid: {0}")]
    Roles(RolesError),
    #[error("has no key")]
    NoKey,
    #[error("has the key {}, which is neither 64 hex digits nor a file", quoted(.0))]
    UnknownKey(String),
    #[error("names an unusable key file: {0}")]
    KeyFile(KeyFileError),
    #[error("names the private key {}; use the output of `quipu key show`", quoted(.0))]
    PrivateKey(String),
    #[error("has an unusable key: {0}")]
    UnusableKey(KeyError),
}

/// Parses one row.
fn read_member(row: Row, dir: &Path) -> Result<Member, MemberRowError> {
    let mut fields = read_fields(row)?;
    let mut take = |field| fields.remove(field).unwrap_or_default();
    let name = take("name");
    check_name(&name).map_err(MemberRowError::Name)?;
    Ok(Member {
        name,
        key: read_key(&take("key"), dir)?,
        organisation: take("organisation"),
        roles: read_roles(&take("roles")).map_err(MemberRowError::Roles)?,
    })
}

/// The row's values without surrounding white space. An unknown field is refused: if a misspelt `organisation` were
/// ignored, the members would get the rights of the default organisation.
fn read_fields(row: Row) -> Result<BTreeMap<&'static str, String>, MemberRowError> {
    let object: BTreeMap<String, Value> =
        serde_json::from_str(&row.into_json()).map_err(MemberRowError::NotAnObject)?;
    let mut fields = BTreeMap::new();
    for (name, value) in object {
        let field = match name.trim().to_lowercase().as_str() {
            "name" => "name",
            "key" => "key",
            "roles" | "role" => "roles",
            "organisation" | "organization" => "organisation",
            _ => return Err(MemberRowError::UnknownField(name)),
        };
        let text = match &value {
            Value::Null => Some(String::new()),
            Value::Array(items) if field == "roles" => {
                let roles: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
                roles.map(|roles| roles.join(","))
            }
            other => other.as_str().map(|text| text.trim().to_owned()),
        };
        let text = text.filter(|text| text.len() <= MAX_FIELD_BYTES);
        let text = text.ok_or(MemberRowError::NotText(field))?;
        if fields.insert(field, text).is_some() {
            return Err(MemberRowError::RepeatedField(field));
        }
    }
    Ok(fields)
}

/// Reads hex digits, OpenSSH's line or a public key file. The members file may come from another party, so it is not
/// allowed to refer to a private key.
fn read_key(text: &str, dir: &Path) -> Result<PublicKey, MemberRowError> {
    let path = dir.join(text);
    let key = match parse_public(text) {
        Some(key) => key,
        None if text.is_empty() => return Err(MemberRowError::NoKey),
        None if !path.is_file() => {
            return Err(MemberRowError::UnknownKey(key_file::redact::keys_and_seeds(text)));
        }
        None => key_file::read_public(&path)
            .map_err(MemberRowError::KeyFile)?
            .ok_or_else(|| MemberRowError::PrivateKey(text.to_owned()))?,
    };
    key.check_enrolment().map_err(MemberRowError::UnusableKey)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::commands::governance::reconfigure::fixture::{key, membership};

    /// Adds a file to the fixture; K1 to K9 in it stand for keys. Returns the new members and the warnings.
    fn add(text: &str) -> Result<(Vec<Member>, Vec<String>), String> {
        let text =
            (1..=9).fold(text.to_owned(), |text, number| text.replace(&format!("K{number}"), &key(number).to_string()));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("members");
        let mut membership = membership();
        std::fs::write(&path, text).unwrap();
        let warnings = MembersFile::read(&path, &RecordFileArgs::default())
            .and_then(|file| file.add_to(&mut membership, "development", &[]))
            .map_err(|failure| failure.message)?;
        Ok((membership.members.split_off(1), warnings))
    }

    #[test]
    fn csv_and_json_give_the_same_members() {
        let member = |name: &str, number, roles: &[&str]| Member {
            key: key(number),
            name: name.to_owned(),
            organisation: "development".to_owned(),
            roles: roles.iter().map(ToString::to_string).collect(),
        };
        let expected = vec![member("ann", 4, &["a", "b"]), member("bob", 5, &[])];
        for text in [
            "name,key,roles\nann,K4,\"b,a\"\nbob,K5,\n",
            "\u{feff}Key\tRole\tName\tOrganization\r\nK4\ta b a\tann \tdevelopment\r\n\r\nK5\t\tbob\t\r\n",
            r#"[{"name": "ann", "key": "K4", "roles": ["a", "b"]}, {"name": "bob", "key": "K5", "roles": null}]"#,
        ] {
            assert_eq!(add(text).unwrap().0, expected, "{text}");
        }
    }

    #[test]
    fn exact_repetitions_are_skipped_with_a_warning() {
        let (members, warnings) = add("name,key,roles\nclient,K3,writer\nann,K4,\nann,K4,\n").unwrap();
        assert_eq!(members.len(), 1);
        assert_eq!(warnings, ["line 2 (and 1 more) repeats an earlier row or an existing member; skipped"]);
    }

    #[test]
    fn a_wrong_row_is_refused_with_its_line() {
        let too_many = format!("name,key\n{}", "ann,K4\n".repeat(MAX_MEMBERS + 1));
        let too_long = format!("name,key\nann,{}\n", "a".repeat(MAX_FIELD_BYTES + 1));
        let weak = format!("name,key\nann,{}\n", "0".repeat(64));
        for (text, part) in [
            ("name,key\nann,K4\nann,K5\n", "line 3 names 'ann', who is in line 2"),
            ("name,key\nclient,K3\n", "line 2 names 'client', who is in the network"),
            ("name,key\nann,K4\nbob,K4\n", "line 3 has the key of member 'ann' in line 2"),
            ("name,key\nann,K2\n", "line 2 has the key of the administrator"),
            ("name,key\nann,K4\nAnn Lee,K5\n", "line 3 is not valid: \"Ann Lee\" is not a name"),
            ("name,key\nann,\n", "line 2 has no key"),
            ("name,key\nann,1.2E+63\n", "neither 64 hex digits nor a file"),
            ("name,key,organisation\nann,K4,bank\n", "line 2 names the organisation 'bank'"),
            ("name,key,organistion\nann,K4,bank\n", "has the field 'organistion'"),
            ("name,key,role,roles\nann,K4,a,b\n", "has the field roles twice"),
            ("name,key\n", "has no members"),
            (&weak, "line 2 has an unusable key"),
            (&too_long, "up to 8192 bytes"),
            (&too_many, "line 4098 is one member too many"),
        ] {
            let message = add(text).unwrap_err();
            assert!(message.contains(part), "{message}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_rows_give_valid_members_or_a_printable_error(
            rows in prop::collection::vec(
                prop_oneof![
                    4 => "[a-c],K[3-6],[ab ]{0,3}",
                    1 => r#"[\x00-\x7f]{0,3},(K4|\PC{0,3}),"?[ab;\x1b]{0,3}"?"#,
                ],
                1..4,
            ),
        ) {
            match add(&format!("name,key,roles\n{}", rows.join("\r\n"))) {
                Ok((members, _)) => {
                    let mut after = membership();
                    after.members.extend(members);
                    after.members.sort_by_key(|member| member.key);
                    prop_assert_eq!(quipu_ledger::rules::check_membership(&after), Ok(()));
                }
                Err(message) => prop_assert!(!message.contains(char::is_control), "{message:?}"),
            }
        }
    }
}
