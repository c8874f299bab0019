//! Logging to standard error, with a filter that can be changed while the process runs.
//!
//! A filter that cannot be parsed changes nothing.

mod queue;
mod released_targets;

use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::reload::{self, Handle};

pub(crate) use self::queue::dropped_lines;
pub use self::queue::{flush, print_line};
use crate::config::{ConfigFile, LogFormat};
use crate::telemetry::version::{VERSION, is_unoptimised};

/// Maximum length of a log filter, in bytes.
pub const MAX_FILTER_BYTES: usize = 1024;

/// Why logging could not be started, or a filter could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The filter is invalid.
    #[error(
        "'{filter}' is not a valid log filter: {message}. Use a level (info), or levels by module \
         (info,quipu_node=debug)"
    )]
    Filter {
        /// The rejected filter, truncated to 80 characters.
        filter: String,
        /// What is wrong with the filter.
        message: String,
    },
    /// Logging was already started, or its thread or subscriber failed.
    #[error("cannot set up logging: {0}")]
    SetUp(String),
}

/// Replaces the subscriber's active filter.
type ReloadFn = Box<dyn Fn(EnvFilter) -> Result<(), reload::Error> + Send + Sync>;

/// A handle to the process's log filter. Cheap to clone; all clones control the same filter.
#[derive(Clone)]
pub struct LogFilter(Arc<LogFilterInner>);

struct LogFilterInner {
    current: Mutex<String>,
    reload: ReloadFn,
}

impl fmt::Debug for LogFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LogFilter").field(&self.current()).finish()
    }
}

impl LogFilter {
    /// Starts logging to standard error. `filter` overrides that of the configuration. The thread that logs a line
    /// writes it, and blocks if standard error does; see [`Self::begin_queued`].
    ///
    /// # Errors
    /// If the filter is invalid, or logging was started before.
    pub fn begin(config: &ConfigFile, filter: Option<&str>) -> Result<Self, LogError> {
        Self::install(config, filter, io::stderr)
    }

    /// Like [`Self::begin`], but log lines and panic messages go through a bounded queue, so logging never blocks.
    /// Call [`flush`] before the process exits.
    ///
    /// # Errors
    /// If the filter is invalid, logging was started before, or no thread can be started.
    pub fn begin_queued(config: &ConfigFile, filter: Option<&str>) -> Result<Self, LogError> {
        queue::start().map_err(|error| LogError::SetUp(error.to_string()))?;
        let handle = Self::install(config, filter, || queue::LineWriter)?;
        queue::capture_panics();
        // A node, a witness and an archive peer all start their log here.
        if is_unoptimised(VERSION) {
            tracing::warn!(
                "this is an unoptimised build, which is many times slower; for production, use the programs of \
                 `cargo xtask install`"
            );
        }
        Ok(handle)
    }

    fn install<W>(config: &ConfigFile, filter: Option<&str>, writer: W) -> Result<Self, LogError>
    where
        W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
    {
        let text = filter.unwrap_or(&config.log);
        let builder = tracing_subscriber::fmt()
            .with_env_filter(parse_filter(text)?)
            // Otherwise the subscriber reports a failed write with `eprintln!`, which panics if that fails too.
            .log_internal_errors(false)
            .with_writer(writer)
            .with_ansi(false);
        let (initialised, reload) = match config.log_format {
            LogFormat::Text => {
                let builder = builder.with_filter_reloading();
                let reload = reload_fn(builder.reload_handle());
                (builder.try_init(), reload)
            }
            LogFormat::Json => {
                let builder = builder.json().with_filter_reloading();
                let reload = reload_fn(builder.reload_handle());
                (builder.try_init(), reload)
            }
        };
        initialised.map_err(|error| LogError::SetUp(error.to_string()))?;
        Ok(Self::new(text, reload))
    }

    fn new(text: &str, reload: ReloadFn) -> Self {
        let current = Mutex::new(text.to_owned());
        Self(Arc::new(LogFilterInner { current, reload }))
    }

    /// The text of the active filter.
    #[must_use]
    pub fn current(&self) -> String {
        self.0.current.lock().clone()
    }

    /// Replaces the active filter. The change is not saved to the configuration file.
    ///
    /// # Errors
    /// If the filter is invalid. The active filter is then unchanged.
    pub fn set(&self, text: &str) -> Result<(), LogError> {
        let filter = parse_filter(text)?;
        // Hold the lock across the reload, so that the stored text always matches the active filter.
        let mut current = self.0.current.lock();
        (self.0.reload)(filter).map_err(|error| LogError::SetUp(error.to_string()))?;
        text.clone_into(&mut current);
        Ok(())
    }
}

fn reload_fn<S: 'static>(handle: Handle<EnvFilter, S>) -> ReloadFn {
    Box::new(move |filter| handle.reload(filter))
}

fn parse_filter(text: &str) -> Result<EnvFilter, LogError> {
    let invalid = |message: String| LogError::Filter { filter: text.chars().take(80).collect(), message };
    if text.trim().is_empty() {
        return Err(invalid("it is empty".to_owned()));
    }
    if text.len() > MAX_FILTER_BYTES {
        return Err(invalid(format!("it has more than {MAX_FILTER_BYTES} bytes")));
    }
    // Parsed as given first, so that an error describes what the user wrote.
    EnvFilter::try_new(text).map_err(|error| invalid(error.to_string()))?;
    EnvFilter::try_new(released_targets::with_current_paths(text)).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_is_none_changes_nothing() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let told = Arc::clone(&seen);
        let reload: ReloadFn = Box::new(move |filter: EnvFilter| {
            told.lock().push(filter.to_string());
            Ok(())
        });
        let filter = LogFilter::new("info", reload);
        for wrong in ["", " ", "quipu_node=loud", &"a,".repeat(MAX_FILTER_BYTES)] {
            let error = filter.set(wrong).unwrap_err().to_string();
            assert!(error.len() < 400, "{error}");
            assert_eq!(filter.current(), "info");
        }
        filter.set("warn,quipu_node=debug").unwrap();
        assert_eq!(filter.current(), "warn,quipu_node=debug");
        assert_eq!(seen.lock().len(), 1);
    }
}
