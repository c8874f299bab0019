//! Keeps `import`: a copy of the chain, made of an export that is verified on the way.
//!
//! Invariants: a folder of that name is there only where nothing was wrong with the export; it is a backup, so that
//! whatever takes one takes it. Leaves making a node of it to `backup restore`.

use std::path::PathBuf;

use clap::Args;
use quipu_ledger::export;
use serde_json::json;

use crate::draft::Draft;
use crate::failure::Failure;
use crate::output::Output;
use crate::value::with;
use crate::verify::{Against, open_export, report_json, report_text, verdict};

/// Create a copy of the chain from an export, fully verifying it in the process.
#[derive(Args, Debug)]
pub(crate) struct Import {
    /// The export file, in the `blocks` format.
    file: PathBuf,
    /// The directory to create. The result is a backup, which `quipu backup restore` can turn into a node.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    against: Against,
}

impl Import {
    pub(crate) fn run(&self, output: Output) -> Result<(), Failure> {
        let draft = Draft::folder(&self.dir)?;
        let report = self.against.verify(output, |genesis, progress| {
            let export = open_export(&self.file)?;
            export::import(export, genesis, draft.place(), self.against.options(), progress)
        });
        let report = report.map_err(|failure| match failure.code.as_ref() {
            // What is replayed becomes the copy, so it lies there.
            "scratch" => failure.hint("see that there is room where the copy is to be made"),
            _ => failure,
        })?;
        if !report.ok() {
            drop(draft);
            output.data(&report_json(&report), report_text(&report))?;
            return verdict(&report).map_err(|failure| Failure {
                hint: "nothing was made; take an export from another organisation".to_owned(),
                ..failure
            });
        }
        draft.keep().map_err(|error| Failure::file(&self.dir, "make", &error))?;
        let dir = self.dir.display();
        let json = with(report_json(&report), [("dir", json!(self.dir))]);
        let text = format!("imported      into {dir}\n{}", report_text(&report));
        output.done(&json, text, format_args!("the copy {dir} was made"))
    }
}
