//! `import`: verifies an export or an archive and builds a copy of the chain from it.
//!
//! The directory is filled only if the source is valid. The result has the format of a backup, so every command that
//! accepts a backup accepts it, and `backup restore` turns it into a node.

use std::path::PathBuf;

use clap::Args;
use quipu_ledger::backup::MANIFEST_FILE;
use quipu_ledger::transfer;
use quipu_ledger::verify::Level;
use quipu_node::config::staging::Staging;
use serde_json::json;

use crate::args::archive::{S3Args, is_archive};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::audit::sharded_source::{each_archive_hint, require_one_ledger};
use crate::commands::audit::verify::{TrustArgs, archive, open_export, report_json, report_text, require_no_findings};
use crate::error::{CliError, ENVIRONMENT_HINT};
use crate::output::Output;
use crate::output::format::with_fields;

/// Create a copy of the chain from an export or an archive, fully verifying it in the process.
#[derive(Args, Debug)]
pub(crate) struct Import {
    /// An export file in the `blocks` format, or an archive: a directory, s3://BUCKET/PREFIX, or ring://HOST:PORT.
    #[arg(value_name = "FILE|ARCHIVE")]
    file: PathBuf,
    /// A new or empty directory. The result is a backup, which `quipu backup restore` can turn into a node.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    against: TrustArgs,
    #[command(flatten)]
    identity: IdentityArgs,
    #[command(flatten)]
    s3: S3Args,
}

impl Import {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        require_one_ledger(&self.file, each_archive_hint)?;
        let archives = self.against.archives(&self.s3, &self.identity, global, output);
        let create_error = |error| CliError::file(&self.dir, "create", &error);
        let exists_error = || {
            let text = format!("{} exists and is not an empty directory; nothing was changed", self.dir.display());
            CliError::general("exists", text).hint("choose another directory, or empty it")
        };
        if self.dir.is_file() {
            return Err(exists_error());
        }
        let staging = Staging::create(&self.dir).map_err(create_error)?;
        if !staging.is_vacant(&[]).map_err(create_error)? {
            return Err(exists_error());
        }
        let place = match self.file.to_str() {
            Some(text) if is_archive(text)? => Some(text),
            _ => None,
        };
        let audit = self.against.verify(output, |genesis, progress| {
            let dir = staging.path();
            let options = self.against.options();
            match place {
                Some(place) => archive::audit(&archives.connect(place)?, genesis, Level::Replay, |blocks| {
                    transfer::import_blocks(blocks, genesis, dir, options, progress)
                }),
                None => Ok(transfer::audit_import(open_export(&self.file)?, genesis, dir, options, progress)?),
            }
        });
        let audit = audit.map_err(|failure| match failure.code.as_ref() {
            _ if place.is_none() && self.file.is_dir() && failure.code == "file" => CliError {
                message: format!("{} is a directory, but not an archive", self.file.display()),
                hint: "give an export or an archive; `quipu export` and `quipu archive create` write them".to_owned(),
                ..failure
            },
            // The replayed state becomes the copy, so the scratch space is in the target directory.
            "scratch" if failure.hint != ENVIRONMENT_HINT => {
                failure.hint("check that the target directory's disk has enough free space")
            }
            _ => failure,
        })?;
        if !audit.report.ok() {
            drop(staging);
            output.data(&report_json(&audit), report_text(&audit))?;
            let remedy = match place {
                Some(_) => "repair the archive, or use another organisation's",
                None => "get an export from another organisation",
            };
            return require_no_findings(&audit.report)
                .map_err(|failure| CliError { hint: format!("nothing was imported; {remedy}"), ..failure });
        }
        staging.publish(MANIFEST_FILE).map_err(create_error)?;
        let dir = self.dir.display();
        let json = with_fields(report_json(&audit), [("dir", json!(self.dir))]);
        let text = format!("imported      into {dir}\n{}", report_text(&audit));
        output.done(&json, text, format_args!("the copy {dir} was created"))
    }
}
