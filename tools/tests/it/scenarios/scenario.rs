//! Reads the scenarios, and compares each answer with what its step expects.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::features::Features;
use super::ledger::{Kind, Runners, TestLedger};
use super::{SURFACES, bytes, data};
use crate::run::{Rows as _, text};

/// The fields of a step that only the driver reads.
const EXPECTATIONS: [&str; 6] = ["expect", "error", "warning", "except", "by", "save"];

pub(super) struct Scenario {
    name: String,
    /// The fields that its steps have unless they say otherwise.
    defaults: Value,
    steps: Vec<Value>,
}

impl Scenario {
    /// The scenarios that run on this kind of ledger.
    pub(super) fn all(kind: Kind) -> Vec<Self> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scenarios");
        let mut files = Vec::from_iter(fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()));
        files.retain(|file| file.extension().is_some_and(|extension| extension == "toml"));
        files.sort();
        let read = |file: &Path| {
            let name = file.file_name().unwrap().display().to_string();
            let table: Value =
                toml::from_str(&fs::read_to_string(file).unwrap()).unwrap_or_else(|it| panic!("{name}: {it}"));
            let steps = table["steps"].rows().to_vec();
            assert!(steps.iter().filter(|step| step["do"] == "age").count() <= 1, "{name} ages twice");
            let is_for_kind = table["ledgers"].rows().contains(&kind.name().into());
            is_for_kind.then(|| Self { name, defaults: table["defaults"].clone(), steps })
        };
        files.iter().filter_map(|file| read(file)).collect()
    }
}

/// One scenario on one surface.
pub(super) struct Run<'a> {
    scenario: &'a Scenario,
    surface: &'static str,
    ledger: &'a TestLedger,
    next: usize,
    /// What `<NAME>` stands for in a step.
    variables: BTreeMap<String, String>,
    differences: Vec<String>,
}

impl<'a> Run<'a> {
    /// `number` gives the run its own keys, assets and ids.
    pub(super) fn new(scenario: &'a Scenario, surface: &'static str, ledger: &'a TestLedger, number: usize) -> Self {
        let mut run = Self { scenario, surface, ledger, next: 0, variables: BTreeMap::new(), differences: Vec::new() };
        run.set("run", format!("r{number}x"));
        run.set("tag", ledger.moving_tag(number));
        run.set(
            "later",
            Timestamp::now().checked_add(SignedDuration::from_hours(48)).unwrap().as_millisecond().to_string(),
        );
        run
    }

    pub(super) fn differences(&self) -> &[String] {
        &self.differences
    }

    /// Sets a variable and, if it is a time in milliseconds, one for each other form of that time.
    fn set(&mut self, name: &str, value: String) {
        if let Some(time) =
            value.parse().ok().filter(|_| value.len() == 13).and_then(|ms| Timestamp::from_millisecond(ms).ok())
        {
            let in_paris = time.to_zoned(TimeZone::fixed(Offset::constant(1)));
            for (form, text) in [
                ("rfc3339", time.to_string()),
                ("utc", time.strftime("%F %T%.3f UTC").to_string()),
                ("offset", in_paris.strftime("%F %T%.3f %z").to_string()),
                ("seconds", time.as_second().to_string()),
                ("date", time.strftime("%F").to_string()),
                ("digits", time.strftime("%Y%m%d").to_string()),
            ] {
                self.variables.insert(format!("{name}.{form}"), text);
            }
        }
        self.variables.insert(name.to_owned(), value);
    }

    /// Runs the steps up to `age`, or else to the end.
    pub(super) fn advance(&mut self, runners: &mut Runners, features: &Features) {
        while let Some(written) = self.scenario.steps.get(self.next) {
            self.next = self.next.saturating_add(1);
            match written["do"].as_str().unwrap() {
                "age" => return,
                "mark" => {
                    let (height, time) = self.ledger.mark();
                    self.set("height", height);
                    self.set("now", time);
                }
                _ => self.run_step(&self.complete(written), runners, features),
            }
        }
    }

    /// The step with its defaults, and with the values of its variables.
    fn complete(&self, written: &Value) -> Value {
        let mut step = json!({"as": "ann", "namespace": "default"});
        merge(&mut step, &self.scenario.defaults);
        merge(&mut step, written);
        step["sharded"] = (self.ledger.kind == Kind::Sharded && step["namespace"] == "default").into();
        if step["do"] == "instruct" && step["instruction"]["asset"].is_null() {
            step["instruction"]["asset"] = step["asset"].clone();
        }
        let filled = self
            .variables
            .iter()
            .fold(step.to_string(), |json, (name, value)| json.replace(&format!("<{name}>"), value));
        serde_json::from_str(&filled).unwrap()
    }

    fn run_step(&mut self, step: &Value, runners: &mut Runners, features: &Features) {
        let mut request = step.clone();
        request.as_object_mut().unwrap().retain(|name, _| !EXPECTATIONS.contains(&name.as_str()));
        // The surfaces from this run's on, in a circle.
        let circle = SURFACES.into_iter().cycle().skip_while(|it| *it != self.surface).take(SURFACES.len());
        let able = Vec::from_iter(circle.filter(|it| runners.contains_key(it) && features.supports(it, step)));
        let surface = match step["by"].as_str() {
            None => able[0],
            Some("other") => able[1],
            Some(name) => SURFACES.into_iter().find(|it| *it == name).unwrap(),
        };
        if step["by"].is_null() && surface != self.surface {
            let answer = runners.get_mut(self.surface).unwrap().run(&request);
            if answer["error"].is_null() {
                self.report(self.surface, step, &format!("it lacks this feature and must refuse, but gives {answer}"));
            }
        }
        let answer = runners.get_mut(surface).unwrap().run(&request);
        // An exception replaces all that the step expects.
        let is_here = |names: &Value| text(names).split('+').all(|it| it == surface || it == self.ledger.kind.name());
        let applies = |exception: &&Value| exception["on"].rows().iter().any(is_here);
        let expected = step["except"].as_array().into_iter().flatten().find(applies).unwrap_or(step);
        if !meets(&answer, expected) {
            self.report(surface, step, &format!("it gives {answer}"));
        }
        for (name, pointer) in step["save"].as_object().into_iter().flatten() {
            self.set(
                name,
                answer["result"].pointer(&text(pointer)).and_then(Value::as_str).unwrap_or("unknown").to_owned(),
            );
        }
    }

    fn report(&mut self, surface: &str, step: &Value, problem: &str) {
        self.differences.push(format!("{} step {} on {surface}: {problem}\n    {step}", self.scenario.name, self.next));
    }
}

fn merge(target: &mut Value, fields: &Value) {
    target.as_object_mut().unwrap().extend(fields.as_object().cloned().unwrap_or_default());
}

/// Whether `answer` has the error or the fields that are `expected`, and a warning only if one is.
fn meets(answer: &Value, expected: &Value) -> bool {
    let mut warnings = answer["warnings"].as_array().into_iter().flatten().map(text);
    let warns_rightly = match expected["warning"].as_str() {
        Some(part) => warnings.any(|warning| warning.contains(part)),
        None => warnings.next().is_none() || !expected["error"].is_null(),
    };
    let mut fields = expected["expect"].as_object().into_iter().flatten();
    answer["error"] == expected["error"]
        && warns_rightly
        && fields.all(|(name, value)| normalised(&answer["result"][name]) == normalised(value))
}

/// Gives equal bytes one form. TOML has no null, so a scenario writes `false` for it.
fn normalised(value: &Value) -> Value {
    match value {
        Value::Null => false.into(),
        Value::Array(items) => items.iter().map(normalised).collect(),
        Value::Object(_) => data(&bytes(value)),
        other => other.clone(),
    }
}
