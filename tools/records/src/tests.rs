//! Tests of the record reader: input files, and the keys and values or the error that each produces.

mod keys;
mod lookalikes;
mod nested;

use std::io::{Cursor, Read, Write, repeat};
use std::path::Path;

use clap::Parser;
use flate2::write::GzEncoder;
use proptest::prelude::*;
use quipu_ledger::limits::{MAX_KEY_BYTES, MAX_TRANSACTION_BYTES};
use quipu_ledger::operation::Namespace;

use super::*;

const CLEAN: &str = "id,city\nK1,Köln\nK2,Oslo\n";
const RECORDS: &str = r#"K1={"id":"K1","city":"Köln"} K2={"id":"K2","city":"Oslo"}"#;

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    read: RecordFileArgs,
    #[arg(long, default_value = "id")]
    key: String,
    #[arg(long, default_value = "")]
    key_prefix: String,
    #[arg(long)]
    value: Option<String>,
}

struct Outcome {
    entries: Vec<(String, String)>,
    findings: String,
}

fn pipe(source: impl Read + Send + 'static, limit: u64) -> RecordInput {
    RecordInput::from_pipe(Path::new("in"), Box::new(source), limit).unwrap()
}

/// Reads `input` as an import does, by default with `--key id`: once to check, once to send.
fn read_input(input: &RecordInput, options: &str) -> Result<Outcome, String> {
    let arguments = Arguments::parse_from(["test"].into_iter().chain(options.split_whitespace()));
    let open = || {
        let entries = ImportEntries::open(input, &arguments.read, &arguments.key, arguments.value.as_deref());
        entries.map(|entries| entries.with_key_prefix(&arguments.key_prefix))
    };
    let survey = open().and_then(|entries| ImportReport::run(input, entries, &Namespace::new("default").unwrap()));
    let findings = survey.map_err(|failure| format!("{failure}; {}", failure.hint()))?.findings;
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let entries = open().unwrap().map(Result::unwrap);
    Ok(Outcome {
        entries: entries.map(|entry| (text(entry.key), text(entry.value))).collect(),
        findings: [findings.notes(), &findings.warnings()].concat().join("\n"),
    })
}

fn read(bytes: impl AsRef<[u8]>, options: &str) -> Result<Outcome, String> {
    read_input(&pipe(Cursor::new(bytes.as_ref().to_vec()), MAX_PIPE_BYTES), options)
}

/// Checks the records, and that the findings contain `finding`, or that there are none if it is empty.
#[track_caller]
fn gives(bytes: impl AsRef<[u8]>, options: &str, records: &str, finding: &str) {
    let Outcome { entries, findings } = read(bytes, options).unwrap();
    let entries: Vec<String> = entries.iter().map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(entries.join(" "), records);
    assert!(findings.contains(finding) && findings.is_empty() == finding.is_empty(), "{findings}");
}

#[track_caller]
fn refuses(bytes: impl AsRef<[u8]>, options: &str, cause: &str) {
    let message = read(bytes, options).err().expect("the input is accepted");
    assert!(message.contains(cause), "{message}");
}

fn gzip(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(bytes.as_ref()).unwrap();
    encoder.finish().unwrap()
}

/// The text in UTF-8, UTF-16 and UTF-32, in both byte orders.
fn encodings(text: &str) -> [Vec<u8>; 5] {
    [
        text.into(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
        text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
    ]
}

#[test]
fn delimiters_and_line_ends_are_detected() {
    for delimiter in [",", ";", "\t", "|"] {
        for end in ["\n", "\r\n", "\r", "\r\r\n"] {
            let text = CLEAN.replace(',', delimiter).replace('\n', end);
            gives(&text, "", RECORDS, "");
            gives(text.trim_end(), "", RECORDS, "");
        }
    }
    gives(format!("sep=~\n{}", CLEAN.replace(',', "~")), "", RECORDS, "");
    gives(format!("\"sep=,\",\n{CLEAN}"), "", RECORDS, "");
    gives(CLEAN.replace(',', ":"), "--delimiter :", RECORDS, "");
    gives("id;a, b\nK1;1,5\nK2;2", "--value id", "K1=K1 K2=K2", "");
    gives("id,tags\nK1,a|id|b", "--value tags", "K1=a|id|b", "");
    gives("id\nK1\nK;2\n", "--value id", "K1=K1 K;2=K;2", "");
    gives("id;a,b\nK1;1,5", "", r#"K1={"id":"K1","a,b":"1,5"}"#, "',' also splits");
    refuses("id,a;id\n1,2;3", "", "line 1 has the field 'id' with either ',' or ';'");
    refuses("ix;y\n1,5;2", "", "line 1 has no field 'id'; it has 'ix', 'y'");
}

#[test]
fn encodings_are_detected_or_given_and_never_replaced() {
    for bytes in [encodings(CLEAN), encodings(&format!("\u{feff}{CLEAN}"))].concat() {
        gives(&bytes, "", RECORDS, "");
        gives(gzip(&bytes), "", RECORDS, "");
    }
    let legacy = b"id,city\r\nK1,K\xf6ln\r\nK2,Oslo\r\n";
    refuses(legacy, "", "line 2 is not UTF-8; nothing was sent; try --encoding windows-1252");
    gives(legacy, "--encoding windows-1252", RECORDS, "");
    gives(CLEAN, "--encoding latin-1 --value city", "K1=KÃ¶ln K2=Oslo", "valid UTF-8");
    refuses("\u{feff}id\n1", "--encoding cp1252", "byte order mark of UTF-8");
    let [_, utf16, _, utf32, _] = encodings(CLEAN);
    refuses(&utf16[..utf16.len() - 1], "", "line 3 is not UTF-16LE");
    refuses([&utf32[..], &[0, 0xd8, 0, 0]].concat(), "", "line 4 is not UTF-32LE");
}

#[test]
fn characters_and_line_ends_may_straddle_chunks() {
    for padding in 0..6 {
        let text = format!("id,v\r\n{}", "k,😀\r\n".repeat(9000)).replacen('😀', &"x".repeat(padding), 1);
        refuses([text.as_bytes(), b"k,\xff"].concat(), "", "line 9002 is not UTF-8");
    }
}

#[test]
fn gzip_is_read_whole_or_refused() {
    gives([gzip("id,city\nK1,Köln\n"), gzip("K2,Oslo\n")].concat(), "", RECORDS, "");
    let mut packed = gzip(CLEAN);
    for length in 2..packed.len() {
        refuses(&packed[..length], "", "gzip file");
    }
    refuses(&packed, "--compression none", "is compressed with gzip");
    refuses(CLEAN, "--compression gzip", "corrupt gzip");
    let checksum = packed.len() - 8;
    packed[checksum] ^= 1;
    refuses(packed, "", "corrupt gzip");
    refuses(b"PK\x03\x04\x14\0", "", "is a zip archive or a spreadsheet");
    refuses(b"\0\0\0\0\0\0\0\0", "", "line 1 contains NUL bytes");
}

#[test]
fn input_beyond_the_limits_is_refused() {
    let endless = |start: &'static str, byte, limit| read_input(&pipe(start.as_bytes().chain(repeat(byte)), limit), "");
    let message = endless("", b'x', MAX_PIPE_BYTES).err().unwrap();
    assert!(message.contains("line 1 is longer than 16 MiB"), "{message}");
    let message = endless("id\n1", b' ', 1 << 20).err().unwrap();
    assert!(message.contains("is longer than 1 MiB, the limit for a pipe"), "{message}");
    let mut bomb = unpack::open(&pipe(Cursor::new(gzip(vec![b'\n'; 1 << 20]).repeat(40)), 1 << 20), None).unwrap();
    let error = std::io::copy(&mut bomb.rest, &mut std::io::sink()).unwrap_err();
    assert!(error.to_string().contains("more than 250 times"), "{error}");
    refuses(format!("id{}", ",".repeat(MAX_COLUMNS)), "", "more than 65536 fields");
    refuses(format!("id\n{}", "k".repeat(MAX_KEY_BYTES + 1)), "", "line 2 has a field 'id' of 1025 bytes");
    let large = format!("{{\"id\":1,\"v\":\"{}\"}}", "v".repeat(MAX_TRANSACTION_BYTES - 100));
    refuses(&large, "", "line 1 makes a transaction of");
    gives(&large, "--value id", "1=1", "");
}

#[test]
fn malformed_quoting_is_refused_with_its_line() {
    refuses("id,v\n1,\"a\n2,b\n3,\"c\"\n", "", "line 2 opens a quoted field that is not closed");
    refuses("id,v\n1,a\n2,\"b\n3,c\n", "", "line 3 opens a quoted field that is never closed");
    refuses("id,\"v\n1,2\n", "", "line 1 opens a quoted field");
    refuses("id,v\r\n1,a\r\n2,\"b\" c\r\n", "", "line 3 has text after a closing quote in field 2");
    gives("id,v\n1,\"b\" c", "--no-quotes --value v", "1=\"b\" c", "");
    gives("id,v\n1,5\" nail\n2,\"a\"\"\r\nb\"", "--value v", "1=5\" nail 2=a\"\r\nb", "");
    let merged = "id,v,n\nK1,\"nail,1\nK2,pipe 5\",2\n";
    refuses(merged, "", "line 2 opens a quoted field that joins 2 lines");
    gives(merged, "--allow-multiline --value n", "K1=2", "");
    gives("id,v\nK1,\"Road 1\nTown, Land\"", "--value id", "K1=K1", "line 2 starts a record of several lines");
}

#[test]
fn titles_are_skipped_but_data_is_not() {
    for title in ["Cities,\n,\n", "\"All\" cities\nof 2026\n", "By,Ann\n\n", "# a, b\n# c\n"] {
        gives(format!("{title}{CLEAN}"), "", RECORDS, "the header is in line 3");
    }
    let below_data = format!("a,b\n1,2\n{CLEAN}");
    refuses(&below_data, "", "line 1 has no field 'id'; it has 'a', 'b'. Line 3 has it");
    gives(&below_data, "--header-line 3", RECORDS, "");
    refuses("ID,7,\nid,a,b\n1,2,3", "", "line 1 and line 2 both have the field 'id'");
}

#[test]
fn rows_that_are_not_data_are_never_imported_silently() {
    gives("\nid,city\n,\nK1,Köln\n  \nK2,Oslo\n,\n\u{1a}", "", RECORDS, "");
    let twice = "\u{feff}id,city\nK1,Köln\n\u{feff}\"id\",city\nK2,Oslo";
    gives(twice, "", RECORDS, "line 3 repeats the header");
    gives(twice, "--keep-all-rows --value city", "K1=Köln id=city K2=Oslo", "");
    refuses(format!("{CLEAN}city,id\nRome,K3"), "", "line 4 looks like a second header");
    gives(format!("{CLEAN}Page 1 of 1,\nend"), "--skip-lines 4-", RECORDS, "");
    refuses("id,city\r\nK1,a\r\n\r\n,b\r\n", "", "line 4 has an empty key");
    gives("id,n\nK1,\nK2,", "--value n", "K1= K2=", "");
    gives("id,n\nOslo,1\nNew York,", "--value n", "Oslo=1 New York=", "line 3 has only one value");
    gives("kind,id,n\ntotal,K1,", "--value n", "K1=", "line 2 may be a row of totals");
    refuses("id,city\n", "", "holds no records");
}

#[test]
fn every_row_has_the_columns_of_the_header() {
    gives(CLEAN.replace('\n', ",,\n"), "", RECORDS, "without a name or values are ignored: 2");
    gives("id,city\nK1,Köln,\nK2,Oslo,", "", RECORDS, "");
    gives("id,\n1,", "--keep-empty-columns", r#"1={"id":"1","":""}"#, "");
    gives(",id\n,a\n1,b", "", r#"a={"":"","id":"a"} b={"":"1","id":"b"}"#, "column 1, which has no name");
    refuses("id,v,\n1,a,\n2,b, c", "", "line 3 has a value in column 3");
    refuses("id,v\n1,a\n2", "", "line 3 has 1 field, but the header has 2");
    refuses("id,v\n1,a\n2,b,", "", "line 3 has 3 fields, but the header has 2");
    refuses("id,v\n1,a,b", "", "line 2 has 3 fields, but the header has 2");
    refuses("id,v\n1,a,\n2,b", "", "line 2 has 3 fields, but the header has 2");
    refuses("id,v,v \n1,2,3", "", "line 1 names the field 'v' twice");
}

#[test]
fn white_space_and_letter_case_do_not_change_keys() {
    gives("id, city\nK1, \"Köln\"\nK2, Oslo", "", RECORDS, "spaces next to the delimiters");
    gives("id | city\nK1 | Köln\nK2 | Oslo  ", "", RECORDS, "spaces next to the delimiters");
    gives("id,v\n1, a ", "--value v", "1= a ", "");
    let spaced = "id,v\nK1 ,1\nK2\u{a0},2";
    gives(spaced, "--value v", "K1=1 K2=2", "line 2 (and 1 more) has white space around its key");
    gives(spaced, "--value v --keep-whitespace", "K1 =1 K2\u{a0}=2", "which is kept");
    gives("ID,V\nK1,1", "--value v", "K1=1", "the field 'ID' is used for 'id'");
    gives("ID,id\n1,2", "--value ID", "2=1", "");
    refuses("ID,Id\n1,2", "", "line 1 has several fields that match 'id'");
    refuses("{\"id\":1}\n{\"ID\":2}", "", "line 2 has no field 'id'");
    refuses("id,v\nK\0,1", "", "line 2 has a field 'id' that contains a NUL byte");
    gives("id,v\nK,1\0", "--value v", "K=1\0", "line 2 contains a NUL byte");
    refuses("\u{1b}[2J,v\n1,2", "", r"it has '\u{1b}[2J'");
}

#[test]
fn repeated_and_rounded_keys_are_reported() {
    let rounded = "id,v\n7.1E+11,a\n7.1E+11,b";
    gives(rounded, "--value v", "7.1E+11=a 7.1E+11=b", "2 records, 1 distinct key:");
    gives(rounded, "--value v", "7.1E+11=a 7.1E+11=b", "rounded by a spreadsheet");
}

#[test]
fn json_is_stored_as_written() {
    let lines = "\u{feff} {\"id\": \"x \",  \"n\":1.50}\r\n\n\u{feff}{\"n\":2,\"id\":7}";
    gives(lines, "", r#"x = {"id": "x ",  "n":1.50} 7={"n":2,"id":7}"#, "which is kept");
    let pretty = "{\n \"id\": \"K1\",\n \"city\": \"K\\u00f6ln\"\n}";
    gives(format!("[\n{pretty},\n{{\"id\":\"K2\",\"city\":\"Oslo\"}}]"), "", RECORDS, "");
    gives(format!("{pretty}\n{{\"id\":\"K2\",\"city\":\"Oslo\"}}"), "", RECORDS, "");
    gives(r#"[{"id":1,"v":"} \"\\"}]"#, "--value v", r#"1=} "\"#, "");
    for number in ["-9223372036854775808", "123456789012345678901234567890", "1.50", "1e999"] {
        gives(format!("[{{\"id\":{number},\"v\":{number} }}]"), "--value v", &format!("{number}={number}"), "");
    }
    gives(r#"{"id":1,"v":{"a": [1.0]}}"#, "--value v", r#"1={"a": [1.0]}"#, "");
    gives(r#"{"id":{"hex":"61"},"v":{"hex":"62"}}"#, "--value v", "a=b", "");
}

#[test]
fn malformed_json_is_refused_with_its_line() {
    refuses("{\"id\":1}\n{\"id\":", "", "line 2 is not JSON");
    refuses("{\"id\":1,\"n\":NaN}", "", "line 1 is not JSON: NaN and Infinity");
    refuses("[{\"id\":1,\n}]", "", "line 2 is not JSON: trailing comma");
    refuses("// rows\n{\"id\":1}", "", "line 1 is not JSON: it is a comment");
    refuses("```json\n{\"id\":1}\n```", "", "line 1 is a Markdown code fence");
    refuses("{\"id\":1}\n[1]", "", "line 2 is not a JSON object");
    refuses("[{\"id\":1}]", "--format ndjson", "pass --format json");
    refuses("{\"id\":1,\"n\":1,\"\\u006e\":2}", "", "line 1 has the field 'n' twice");
    refuses("{\"id\":[1]}", "", "line 1 has a field 'id' that is neither text nor a number");
    refuses("{\"id\":1,\"v\":null}", "--value v", "line 1 has a field 'v' that is null");
    refuses("{\"id\":{\"hex\":\"6\"}}", "", "is not hex");
    refuses("[\n{\"id\":1},\n{\"id\":2}", "", "line 1 opens a JSON array that is never closed");
    refuses("[\n{\"id\":1}\n{\"id\":2}]", "", "line 3 has '{' where a comma");
    refuses("[{\"id\":1},\n]", "", "line 2 has ']' after a trailing comma");
    refuses("[{\"id\":1},\n{\"id\":2,\n\"n\":1 2}]", "", "line 3 is not JSON");
}

#[test]
fn a_file_that_changes_during_the_check_is_refused() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(CLEAN.as_bytes()).unwrap();
    let input = RecordInput::open(file.path()).unwrap();
    file.write_all(b"K3,Ro").unwrap();
    let message = read_input(&input, "").err().unwrap();
    assert!(message.contains("changed while it was checked"), "{message}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quipu_testkit::by_tier(128, 4096)))]

    #[test]
    fn the_output_of_a_csv_writer_is_read_back(
        rows in prop::collection::vec(["[ab,;|\t\" \r\né😀]{0,6}"; 2], 1..6),
        delimiter in prop::sample::select(b",;\t|".to_vec()),
        encoding in 0..5_usize,
        compressed: bool,
    ) {
        let mut writer = csv::WriterBuilder::new().delimiter(delimiter).from_writer(Vec::new());
        writer.write_record(["a", "id", "b"]).unwrap();
        let mut expected = Vec::new();
        for (index, [a, b]) in rows.iter().enumerate() {
            let key = format!("k{index}");
            writer.write_record([a, &key, b]).unwrap();
            expected.push((key.clone(), format!(r#"{{"a":{},"id":"{key}","b":{}}}"#, json!(a), json!(b))));
        }
        let bytes = &encodings(str::from_utf8(&writer.into_inner().unwrap()).unwrap())[encoding];
        let outcome = read(if compressed { gzip(bytes) } else { bytes.clone() }, "--allow-multiline");
        prop_assert_eq!(outcome.map(|outcome| outcome.entries), Ok(expected));
    }

    #[test]
    fn an_array_gives_the_same_records_as_its_lines(values in prop::collection::vec(any::<(String, i64)>(), 1..5)) {
        let records: Vec<Value> = values.iter().map(|(text, id)| json!({"id": id, "v": [text, {text: 1.5}]})).collect();
        let expected: Vec<_> = records.iter().map(|record| (record["id"].to_string(), record.to_string())).collect();
        let lines: String = records.iter().map(|record| format!("{record}\n")).collect();
        for text in [lines, serde_json::to_string_pretty(&records).unwrap()] {
            prop_assert_eq!(read(text, "").map(|outcome| outcome.entries), Ok(expected.clone()));
        }
    }

    #[test]
    fn any_input_is_read_or_refused_with_printable_text(
        start in prop::sample::select(vec!["", "id,v\n", "id; v;\n", "[{\"id\":", "{\"id\":1}\n", "sep="]),
        text in "(id|[,;\"\r\n {}\\[\\]:1\\\\\u{feff}\0\u{1b}é]){0,30}",
        noise in prop::collection::vec(any::<u8>(), 0..3),
    ) {
        if let Err(message) = read([start.as_bytes(), text.as_bytes(), &noise].concat(), "") {
            prop_assert!(message.contains("nothing was sent") && !message.contains(char::is_control), "{message}");
        }
    }
}
