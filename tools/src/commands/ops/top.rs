//! `top`: a live terminal view of the nodes of a network.
//!
//! The terminal is restored on quit and on Ctrl-C. An unresponsive node blocks neither the display of the others nor
//! keyboard input. Without a terminal, one sample is printed as text or JSON.

mod sample;
mod screen;

use std::io::{IsTerminal as _, stdout};
use std::time::Duration;

use clap::Args;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use tokio::sync::mpsc;

use self::sample::{NodeSampler, TopView};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::session::{Session, runtime};

/// How often the nodes are polled.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for keyboard input before checking for a new sample.
const INPUT_POLL_TIMEOUT: Duration = Duration::from_millis(50);

/// Monitor the nodes of a network: roles, heights, rates, queues, and where transactions wait.
#[derive(Args, Debug)]
pub(crate) struct Top {
    /// Print the current status once and exit. This is the default if standard output is not a terminal.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl Top {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        if self.once || output.is_json() || !stdout().is_terminal() {
            let view = session.run(async {
                let mut watcher = NodeSampler::new(&session).await?;
                watcher.sample().await;
                tokio::time::sleep(REFRESH_INTERVAL).await;
                Ok(watcher.sample().await)
            })?;
            return output.data(&view.json(), screen::text(&view));
        }
        let runtime = runtime()?;
        let (shows, mut views) = mpsc::channel(1);
        runtime.spawn(async move {
            let watched = poll_nodes(&session, &shows).await;
            if let Err(failure) = watched {
                let _gone = shows.send(Err(failure)).await;
            }
            session.client.close().await;
        });
        let mut terminal = ratatui::try_init()?;
        let ended = run_display(&mut terminal, &mut views);
        ratatui::restore();
        runtime.shutdown_timeout(Duration::from_millis(100));
        ended
    }
}

/// Polls the nodes and sends each view to the display, until the receiver is dropped.
async fn poll_nodes(session: &Session, shows: &mpsc::Sender<Result<TopView, CliError>>) -> Result<(), CliError> {
    let mut watcher = NodeSampler::new(session).await?;
    let mut beat = tokio::time::interval(REFRESH_INTERVAL);
    beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        beat.tick().await;
        let view = watcher.sample().await;
        if shows.send(Ok(view)).await.is_err() {
            return Ok(());
        }
    }
}

/// Draws each new view until the user presses q, Esc or Ctrl-C.
fn run_display(
    terminal: &mut ratatui::DefaultTerminal,
    views: &mut mpsc::Receiver<Result<TopView, CliError>>,
) -> Result<(), CliError> {
    let mut last = TopView::default();
    let mut news = true;
    loop {
        while let Ok(view) = views.try_recv() {
            (last, news) = (view?, true);
        }
        if std::mem::take(&mut news) {
            terminal.draw(|frame| screen::draw(&last, frame.area(), frame.buffer_mut()))?;
        }
        if !event::poll(INPUT_POLL_TIMEOUT)? {
            continue;
        }
        match event::read()? {
            Event::Key(key) => {
                let breaks = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
                if breaks || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) {
                    return Ok(());
                }
            }
            Event::Resize(..) => news = true,
            _ => {}
        }
    }
}
