//! The reference pages in `docs/`: each is generated from the code and compared with the committed file.
//!
//! After a change: `cargo test -p quipu-node --release --test cluster reference -- --ignored` regenerates them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use quipu_node::api::admin::archive_peer::PEER_CATALOGUE;
use quipu_node::api::admin::metrics::CATALOGUE;
use quipu_node::config::{ConfigFile, ExtraSections};
use quipu_node::witness;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// The first paragraphs of a doc comment as running text, as they stand in a table.
fn text(attributes: &[syn::Attribute]) -> String {
    let lines = attributes.iter().filter_map(|attribute| match &attribute.meta {
        syn::Meta::NameValue(meta) if meta.path.is_ident("doc") => match &meta.value {
            syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(line), .. }) => Some(line.value().trim().to_owned()),
            _ => None,
        },
        _ => None,
    });
    lines.collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// Every struct of the crate that is read from a file, by name.
fn structs(dir: &Path, found: &mut BTreeMap<String, syn::ItemStruct>) {
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        if path.is_dir() {
            structs(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let file = syn::parse_file(&fs::read_to_string(&path).unwrap()).unwrap();
            for item in file.items {
                let syn::Item::Struct(item) = item else { continue };
                // What is on disk or in `node.toml` refuses unknown fields.
                let strict = item.attrs.iter().any(|attribute| match &attribute.meta {
                    syn::Meta::List(list) => list.tokens.to_string().contains("deny_unknown_fields"),
                    _ => false,
                });
                if strict && matches!(item.vis, syn::Visibility::Public(_)) {
                    let before = found.insert(item.ident.to_string(), item);
                    assert!(before.is_none(), "two sections of one name: {}", before.unwrap().ident);
                }
            }
        }
    }
}

/// A part of the configuration that has fields of its own.
struct Section<'a> {
    /// As in `[http.tls]`.
    path: String,
    /// Whether there can be several: `[[contacts]]`.
    many: bool,
    item: &'a syn::ItemStruct,
}

/// The section that a field holds, where it holds one: itself, perhaps, or in a list.
fn held<'a>(field: &syn::Field, path: &str, sections: &'a BTreeMap<String, syn::ItemStruct>) -> Option<Section<'a>> {
    let mut kind = &field.ty;
    let mut many = false;
    loop {
        let syn::Type::Path(named) = kind else { return None };
        let last = named.path.segments.last().unwrap();
        let inner = match &last.arguments {
            syn::PathArguments::AngleBracketed(inner) => inner.args.first(),
            _ => None,
        };
        match inner {
            Some(syn::GenericArgument::Type(inner)) => {
                kind = inner;
                many = many || last.ident == "Vec";
            }
            _ => {
                let item = sections.get(&last.ident.to_string())?;
                let name = field.ident.as_ref().unwrap();
                let path = if path.is_empty() { name.to_string() } else { format!("{path}.{name}") };
                return Some(Section { path, many, item });
            }
        }
    }
}

/// Whether the field must be given: neither it nor its section has a serde default.
fn is_required(section: &syn::ItemStruct, field: &syn::Field) -> bool {
    let is_default = |attribute: &syn::Attribute| match &attribute.meta {
        syn::Meta::List(list) => list.path.is_ident("serde") && list.tokens.to_string().contains("default"),
        _ => false,
    };
    !section.attrs.iter().chain(&field.attrs).any(is_default)
}

/// Describes a section, and those in it.
fn describe(page: &mut String, section: &Section, defaults: &toml::Table, known: &BTreeMap<String, syn::ItemStruct>) {
    let Section { path, many, item } = section;
    if !path.is_empty() {
        let name = if *many { format!("[[{path}]]") } else { format!("[{path}]") };
        write!(page, "\n## `{name}`\n\n{}\n\n", text(&item.attrs)).unwrap();
    }
    page.push_str("| field | default | meaning |\n| --- | --- | --- |\n");
    let mut inner = Vec::new();
    for field in &item.fields {
        let name = field.ident.as_ref().unwrap().to_string();
        if let Some(section) = held(field, path, known) {
            inner.push((section, defaults.get(&name).and_then(toml::Value::as_table).cloned()));
            continue;
        }
        let default = match defaults.get(&name) {
            _ if is_required(item, field) => "required".to_owned(),
            Some(value) => format!("`{value}`"),
            None => "none".to_owned(),
        };
        writeln!(page, "| `{name}` | {default} | {} |", text(&field.attrs)).unwrap();
    }
    for (section, defaults) in inner {
        describe(page, &section, &defaults.unwrap_or_default(), known);
    }
}

fn configuration() -> String {
    let mut known = BTreeMap::new();
    structs(&root().join("node/src"), &mut known);
    let mut file = known.remove("ConfigFile").unwrap();
    let syn::Fields::Named(fields) = &mut file.fields else { unreachable!() };
    for mut field in known["ExtraSections"].fields.clone() {
        field.attrs.push(syn::parse_quote!(#[serde(default)]));
        fields.named.push(field);
    }
    // The defaults are what the parser makes of a file that has only the required fields.
    let minimal = "listen = '[::]:1'\n[http]\nlisten = '127.0.0.1:1'";
    let config: ConfigFile = toml::from_str(minimal).unwrap();
    let mut defaults: toml::Table = toml::from_str(&config.to_toml()).unwrap();
    let extra: ExtraSections = toml::from_str("archive.place = 'required'").unwrap();
    defaults.extend(toml::Table::try_from(extra).unwrap());
    let mut page = "# `node.toml`\n\nThe configuration file in a node's directory. `quipu-node init` writes it with \
                    the listen addresses and the\ndefaults below. `quipu-node config check --dir DIR` validates it \
                    without starting the node. An omitted field takes its\ndefault, and an unknown field is an \
                    error. Changes take effect at the next start, except those that a\n\
                    [reload](operating.md#reloading) applies. This page is generated from the code.\n\n"
        .to_owned();
    let whole = Section { path: String::new(), many: false, item: &file };
    describe(&mut page, &whole, &defaults, &known);
    page
}

fn metrics() -> String {
    let mut page = "# Metrics\n\nA node serves these in OpenMetrics format at `/metrics` on its operations address \
                    (`[operations]` in `node.toml`).\nCounters start at 0 with the process. While a node is starting, \
                    it serves only the process metrics. This page is\ngenerated from the code.\n\n\
                    | metric | type | labels | meaning |\n| --- | --- | --- | --- |\n"
        .to_owned();
    for metric in CATALOGUE {
        let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
        let kind = metric.kind.name();
        let labels = labels.join(", ");
        writeln!(page, "| `{}` | {kind} | {labels} | {} |", metric.name, metric.help).unwrap();
    }
    page += "\n## Archive peers\n\nAn [archive peer](archive-peers.md) serves these at the address of `--operations`. \
             Those that end in `_total` are\ncounters, and the others gauges.\n\n| metric | meaning |\n| --- | --- |\n";
    for metric in PEER_CATALOGUE {
        writeln!(page, "| `{}` | {}. |", metric.name, metric.help).unwrap();
    }
    page += "\n## Witnesses\n\nA [witness](witnesses.md) serves these in the same way. Its feeders have \
             [their own](witnesses.md#monitoring).\n\n| metric | meaning |\n| --- | --- |\n";
    for metric in witness::CATALOGUE {
        writeln!(page, "| `{}` | {}. |", metric.name, metric.help).unwrap();
    }
    page + "\nAn [SQL mirror](mirror.md#metrics) and a [relayer](intents.md#run-a-relayer) also serve metrics.\n"
}

#[test]
fn the_references_say_what_the_code_does() {
    let advice = "regenerate them: cargo test -p quipu-node --release --test cluster reference -- --ignored";
    assert!(read("docs/configuration.md") == configuration(), "docs/configuration.md is behind the code; {advice}");
    assert!(read("docs/metrics.md") == metrics(), "docs/metrics.md is behind the code; {advice}");
}

#[test]
#[ignore = "writes the references"]
fn write_the_references() {
    fs::write(root().join("docs/configuration.md"), configuration()).unwrap();
    fs::write(root().join("docs/metrics.md"), metrics()).unwrap();
}

/// The metrics that a text speaks of, as they are described: a histogram has three names.
fn spoken_of(text: &str) -> BTreeSet<String> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    // The crate has its name in log filters.
    let names = words.filter(|word| word.starts_with("quipu_") && *word != "quipu_node");
    let parts = ["_bucket", "_count", "_sum"];
    let whole = |name: &str| parts.iter().find_map(|part| name.strip_suffix(part)).unwrap_or(name).to_owned();
    names.map(whole).collect()
}

#[test]
fn whatever_metric_is_looked_at_exists() {
    let names = CATALOGUE.iter().map(|metric| metric.name);
    let names = names.chain(PEER_CATALOGUE.iter().map(|metric| metric.name));
    let names = names.chain(witness::CATALOGUE.iter().map(|metric| metric.name));
    // The mirror, the feeder, the relayer and the gateway are not part of this crate. Their tests read these metrics.
    let names = names.chain([
        "quipu_mirror_lag_seconds",
        "quipu_feeder_lag_seconds",
        "quipu_feeder_fork",
        "quipu_relay_unreachable_ledgers",
        "quipu_gateway_requests_total",
        "quipu_gateway_store_failing",
        "quipu_gateway_certificate_stale",
    ]);
    let known: BTreeSet<String> = names.map(str::to_owned).collect();
    for file in [
        "node/packaging/prometheus/alerts.yml",
        "node/packaging/prometheus/alerts.test.yml",
        "node/packaging/grafana/quipu.json",
        "docs/operating.md",
    ] {
        let spoken_of = spoken_of(&read(file));
        assert!(!spoken_of.is_empty(), "{file}");
        let unknown: Vec<&String> = spoken_of.difference(&known).collect();
        assert!(unknown.is_empty(), "{file} looks at what no node tells: {unknown:?}");
    }
}

#[test]
fn the_operators_guide_says_what_to_do_at_every_alert_and_names_no_other() {
    let alerts = read("node/packaging/prometheus/alerts.yml");
    let raised: Vec<&str> = alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(raised.len() > 10);
    let guide = read("docs/operating.md");
    let rows = guide.lines().filter_map(|line| line.strip_prefix("| `Quipu"));
    let told: Vec<String> = rows.map(|row| format!("Quipu{}", row.split('`').next().unwrap())).collect();
    assert_eq!(raised, told, "in the order of the file");
    let tests = read("node/packaging/prometheus/alerts.test.yml");
    let untested = raised.iter().filter(|alert| !tests.contains(&format!("alertname: {alert}\n")));
    assert_eq!(untested.collect::<Vec<_>>(), Vec::<&&str>::new(), "no test raises it");
}
