//! Parsing of the genesis file: what is accepted, what is rejected, and that all errors are reported together.

use crate::fixture;

use fixture::{signed, unsigned};
use quipu_genesis::{GenesisDocument, NodeFile, OrganisationFile};

/// Reads `text` as a genesis and compares what is found with the lines of `expected`.
fn check(text: &str, expected: &str) {
    let found = match GenesisDocument::parse(text) {
        Ok(document) => document.findings().iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"),
        Err(findings) => findings.to_string(),
    };
    assert_eq!(found, expected.trim());
}

/// The signed genesis with `from`, which must stand in it, replaced by `to`.
fn edited(from: &str, to: &str) -> String {
    let text = signed().to_toml();
    assert!(text.contains(from), "{from} is not in the file");
    text.replacen(from, to, 1)
}

#[test]
fn a_written_document_reads_back_the_same() {
    for document in [unsigned(), signed()] {
        assert_eq!(GenesisDocument::parse(&document.to_toml()).unwrap(), document);
    }
}

#[test]
fn a_document_that_could_not_be_read_back_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let [kept, new] = ["kept.toml", "new.toml"].map(|name| dir.path().join(name));
    signed().write(&kept).unwrap();
    let mut large = signed();
    large.name = "n".repeat(1 << 20);
    for error in [large.write(&new), large.replace(&kept)].map(Result::unwrap_err) {
        let cause = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
        assert!(format!("{error}: {cause}").contains("the limit is 1048576; list fewer members"), "{error}");
    }
    assert!(!new.exists());
    assert_eq!(GenesisDocument::read(&kept).unwrap(), signed());
}

#[test]
fn an_odd_name_is_still_valid_toml() {
    let mut document = unsigned();
    document.name = "tab\t\"quote\" 'single' \\ \n new line # no comment \u{1} é".to_owned();
    assert_eq!(GenesisDocument::parse(&document.to_toml()).unwrap(), document);
    assert_eq!(document.findings().len(), 1);
}

#[test]
fn the_golden_file_reads_without_findings() {
    check(&signed().to_toml(), "");
}

#[test]
fn an_empty_file_says_everything_that_is_missing() {
    check(
        "",
        r#"
top of the file, format: is missing; add it: format = 2
top of the file, name: is missing; add it: name = "...", the name of the network
top of the file, time: is missing; add it: time = "2026-11-23T12:00:00Z"
top of the file, parameters: is missing; add it: [parameters] with max_lifetime, certificates, approvals, state_proofs
top of the file, organisation: none is defined; a network needs at least one [[organisation]]
top of the file, node: no node has the role "voter"; a network needs at least one voter
"#,
    );
}

#[test]
fn mistakes_of_every_kind_are_told_together() {
    check(include_str!("../mistakes/every_kind.toml"), include_str!("../mistakes/every_kind.txt"));
}

#[test]
fn invalid_toml_is_reported_with_its_line_and_column() {
    check(
        "format = 1\nname = \"andes\ntime = 1",
        "top of the file: line 2, column 14: invalid TOML: invalid basic string, expected `\"`",
    );
    let twice = edited("name = \"andes\"", "name = \"andes\"\nname = \"andes\"");
    assert!(GenesisDocument::parse(&twice).unwrap_err().to_string().contains("duplicate key"));
}

#[test]
fn a_file_of_a_later_format_is_refused_for_that_alone() {
    check(
        "format = 4\nshape = \"unheard of\"",
        "top of the file, format: is 4, but this program reads formats 1 to 3; \
         use the version of quipu that wrote the file",
    );
}

#[test]
fn format_3_needs_the_bft_engine_and_certificates() {
    let document = fixture::signed_by_all(GenesisDocument { format: 3, ..unsigned() });
    let text = document.to_toml();
    let bft = "format = 3\nengine = \"bft\"";
    assert_eq!(GenesisDocument::parse(&text).unwrap(), document);
    let [genesis, raft] = [document, signed()].map(|document| document.validate().unwrap());
    assert!(genesis.is_bft() && genesis.block().header().is_bft() && !raft.is_bft());
    assert_ne!(genesis.network_id(), raft.network_id());

    for (from, to, code) in [
        (bft, "format = 3", "missing"),
        (bft, "format = 3\nengine = \"raft\"", "wrong_engine"),
        (bft, "format = 2\nengine = \"bft\"", "wrong_engine"),
        (bft, "format = 2\nengine = \"raft\"", "wrong_engine"),
        ("certificates = true", "certificates = false", "certificates_required"),
    ] {
        let parsed = GenesisDocument::parse(&text.replace(from, to));
        let findings = parsed.and_then(|document| document.validate()).unwrap_err().into_vec();
        assert_eq!(Vec::from_iter(findings.iter().map(|found| found.problem.code())), [code], "{to}");
    }
}

#[test]
fn tables_of_the_wrong_shape_are_found() {
    let unknown = "unknown field; correct its spelling or remove it \
                   (known: format, engine, name, time, parameters, organisation, member, namespace, node, approval)";
    let none = "none is defined; a network needs at least one [[organisation]]";
    check(
        &edited("[parameters]", "node_count = 4\n[parameters]").replacen("[[organisation]]", "[[organisations]]", 3),
        &format!(
            "top of the file, node_count: {unknown}\n\
             top of the file, organisations: {unknown}\n\
             top of the file, organisation: {none}"
        ),
    );
    check(
        &edited("roles = []", "roles = \"writer\"").replacen("name = \"andes\"", "name = [\"andes\"]", 1),
        "top of the file, name: is a list, but must be a quoted string\n\
         [[member]] 3 \"reader\", roles: is a string, but must be a list of strings, like [\"a\", \"b\"]",
    );
}

#[test]
fn a_time_may_be_written_in_several_ways() {
    let id = unsigned().validate().unwrap().network_id();
    for time in ["2026-11-23T12:00:00Z", "1795435200000", "\"2026-11-23T07:00:00-05:00\"", "\"1795435200000\""] {
        let text = edited("time = \"2026-11-23T12:00:00Z\"", &format!("time = {time}"));
        assert_eq!(GenesisDocument::parse(&text).unwrap().validate().unwrap().network_id(), id, "{time}");
    }
}

#[test]
fn a_node_file_is_checked_where_it_is_read() {
    let file = fixture::node("alpha", 21);
    assert_eq!(NodeFile::parse(&file.to_toml()).unwrap(), file);
    let text = file.to_toml().replace("alpha.example.org:7400", "alpha.example.org").replace("format", "formta");
    assert_eq!(
        NodeFile::parse(&text).unwrap_err().to_string(),
        "top of the file, format: is missing; add it: format = 1\n\
         top of the file, formta: unknown field; correct its spelling or remove it \
         (known: format, name, key, incarnation, address)\n\
         top of the file, address: \"alpha.example.org\" is not an address: host and port, \
         like \"ledger.example.org:7400\", \"10.0.0.1:7400\" or \"[2001:db8::1]:7400\""
    );
}

#[test]
fn an_organisation_file_is_checked_where_it_is_read() {
    for file in fixture::organisations() {
        assert_eq!(OrganisationFile::parse(&file.to_toml()).unwrap(), file);
    }
    let file = OrganisationFile::new("acme", fixture::public(1)).with_member("clerk", fixture::public(1), &["a", "A"]);
    assert_eq!(
        OrganisationFile::parse(&file.to_toml()).unwrap_err().to_string(),
        "[[member]] 1 \"clerk\", key: duplicates top of the file, key; the values must be unique\n\
         [[member]] 1 \"clerk\", roles: \"A\" is not a name; a name has 1 to 64 of the letters a-z, 0-9, '-', '_', '.'"
    );
}

#[test]
fn a_million_mistakes_are_no_worse_than_a_thousand() {
    let text = "[[node]]\n".repeat(1024 * 1024 / 9);
    let findings = GenesisDocument::parse(&text).unwrap_err();
    assert_eq!(findings.as_slice().len(), 1000);
}
