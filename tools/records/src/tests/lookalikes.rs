//! Records that look like totals, footers, headers or merged rows, and the rows that really are.

use super::{gives, refuses};

/// Checks that the file gives these keys, with a warning.
#[track_caller]
fn warns(text: &str, keys: &[&str], warning: &str) {
    let records: Vec<String> = keys.iter().map(|key| format!("{key}={key}")).collect();
    gives(text, "--value id", &records.join(" "), warning);
}

#[test]
fn a_record_named_like_a_total_is_imported() {
    warns("id,n\nBP,1\nTotal,", &["BP", "Total"], "line 3 may be a row of totals");
    warns("id,n\nK1,1\nTotal,1", &["K1", "Total"], "line 3 may be a row of totals");
    warns("id,n\na,1\nb,2\nsum,4", &["a", "b", "sum"], "line 4 may be");
    warns("id,n\na,0\nb,0\nsum,0", &["a", "b", "sum"], "line 4 may be");
}

#[test]
fn a_total_that_adds_up_is_refused() {
    refuses("id;n\nK1;0,10\nK2;0,20\nTotal:;0,30", "", "line 4 is a row of totals");
    refuses("id,a,n\nK1,x,1\nK2,y,2\nSum,,3", "", "line 4 is a row of totals");
}

#[test]
fn a_record_that_looks_like_a_footer_is_imported() {
    warns("id,n\nEmma,1\nOf Mice and Men,", &["Emma", "Of Mice and Men"], "line 3");
    warns("id,n\nred,1\n#f00,", &["red", "#f00"], "line 3 has only one value");
    warns("id\n1\n(1 row)", &["1", "(1 row)"], "line 3 has only one value");
}

#[test]
fn only_dashes_right_below_the_header_are_refused() {
    warns("id,n\n++,\n--,--", &["++", "--"], "may be a dividing line");
    refuses("| id | n |\n|---|:--|\n| 1 | 2 |", "", "line 2 looks like a dividing");
}

#[test]
fn a_record_that_looks_like_a_header_is_imported() {
    warns("id\nIA\nID", &["IA", "ID"], "line 3 has the key column's name");
    warns("id,from,to\n1,id,to", &["1"], "line 2 has several column names");
}

#[test]
fn a_repeated_sep_line_is_not_a_record() {
    warns("sep=;\nid;n\n1;a\nsep=;\nid;n\n2;b", &["1", "2"], "line 4 is a sep= line");
}

#[test]
fn a_record_is_not_taken_for_the_header() {
    for above in ["code\nIA\n", "code,name\nIA,Iowa\n", "#code,name", "code,name,\nIA,Iowa,"] {
        let more = ",x".repeat(above.lines().next().unwrap().matches(',').count());
        refuses(format!("{above}\nID{more}\nIL{more}"), "", "but may be data");
    }
    warns("Date,today\n\nID,a,b\n1,2,3", &["1"], "the header is in line 3");
}

#[test]
fn a_value_of_several_lines_is_imported() {
    warns("id,v\n1,\"Flat 2\n12, High St\"", &["1"], "several lines");
    warns("id,v\nann,\"Hi\nYes, ok\nBye, Bo\"", &["ann"], "several lines");
}

#[test]
fn merged_rows_are_found_if_a_value_has_a_delimiter() {
    refuses("id,v,n\nK1,\"Doe, J,1\nK2,pipe 5\",2", "", "joins 2 lines");
    refuses("v,n,id\n\"Doe, J,1,K1\npipe 5\",2,K2", "", "joins 2 lines");
    warns("id,v,n\nann,\"Doe, J,1\nbob,pipe 5\",2", &["ann"], "several lines");
}

#[test]
fn a_quote_after_a_space_is_reported() {
    warns("id,a,b\n1, \"x, y\"", &["1"], "line 2 has a space before a quote");
}

#[test]
fn a_trimmed_column_name_is_reported() {
    gives("id,v \n1,a", "", r#"1={"id":"1","v":"a"}"#, "around a column name");
}
