//! Describes the commit, the date and the machine of a set of results, so that a reader knows what is comparable.

use std::path::Path;

use procfs::{CpuInfo, Current as _, LoadAverage, Meminfo};
use serde_json::{Value, json};

use crate::command::{self, output_of};

pub(super) fn describe(root: &Path) -> Value {
    let git = |arguments: &[&str]| command::git(root, arguments);
    let changed = git(&["status", "--porcelain", "--untracked-files=no"]).is_some();
    let commit = git(&["rev-parse", "--short=12", "HEAD"]).unwrap_or_else(|| "unknown".to_owned());
    let cpu = CpuInfo::current().ok();
    json!({
        "commit": if changed { format!("{commit} and changes") } else { commit },
        "date": output_of("date", ["-u", "+%Y-%m-%dT%H:%M:%SZ"]),
        "cores": std::thread::available_parallelism().map_or(1, usize::from).to_string(),
        "memory": Meminfo::current().ok().map(|memory| format!("{} MiB", memory.mem_total >> 20)),
        "kernel": output_of("uname", ["-sr"]),
        "processor": cpu.as_ref().and_then(|cpu| cpu.model_name(0)),
        "load before": LoadAverage::current().ok().map(|load| format!("{:.2}", load.one)),
    })
}
