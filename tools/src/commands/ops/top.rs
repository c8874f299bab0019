//! `top`: a live terminal view of the nodes of a network.
//!
//! The terminal is restored on quit and on Ctrl-C. An unresponsive node blocks neither the display of the others nor
//! keyboard input. Without a terminal, one sample is printed as text or JSON.

mod sample;
mod screen;

use std::io::{IsTerminal as _, stdout};
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures_util::future::{Either, maybe_done, select};
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use tokio::sync::mpsc;

use self::sample::{NodeSampler, TopView};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::node_list::NodeList;
use crate::session::keys::until_declined;
use crate::session::{Session, runtime};

/// How often the nodes are polled.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How often the live view reads the membership.
const MEMBERSHIP_INTERVAL: Duration = Duration::from_secs(5);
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
                let mut sampler = NodeSampler::new(&session).await?;
                sampler.sample().await?;
                tokio::time::sleep(REFRESH_INTERVAL).await;
                let view = sampler.sample().await?;
                if view.nodes.iter().any(|node| node.status.is_some()) {
                    sampler.list.warn_if_assumed(output);
                }
                Ok(view)
            })?;
            return output.data(&view.json(), screen::text(&view));
        }
        let runtime = runtime()?;
        let (sender, mut views) = mpsc::channel(1);
        runtime.spawn(async move {
            let polled = until_declined(poll_nodes(&session, &sender)).await;
            if let Err(error) = polled {
                let _gone = sender.send(Err(error)).await;
            }
            session.client.close().await;
        });
        let mut terminal = ratatui::try_init()?;
        let result = run_display(&mut terminal, &mut views);
        ratatui::restore();
        runtime.shutdown_timeout(Duration::from_millis(100));
        result
    }
}

/// Polls the nodes and sends each view to the display, until the receiver is dropped.
async fn poll_nodes(session: &Session, sender: &mpsc::Sender<Result<TopView, CliError>>) -> Result<(), CliError> {
    let mut sampler = NodeSampler::new(session).await?;
    let mut ticker = tokio::time::interval(REFRESH_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let timeout = sampler.timeout;
    loop {
        // Without a quorum this read takes its whole timeout, so the polls go on beside it.
        let mut list = Box::pin(maybe_done(async {
            tokio::time::sleep(MEMBERSHIP_INTERVAL).await;
            NodeList::read(session, timeout).await
        }));
        let list = loop {
            let mut poll = pin!(async {
                ticker.tick().await;
                sampler.sample().await
            });
            let view = match select(poll.as_mut(), list.as_mut()).await {
                Either::Left((view, _)) => view,
                Either::Right(((), poll)) => poll.await,
            };
            if sender.send(Ok(view?)).await.is_err() {
                return Ok(());
            }
            if let Some(list) = list.as_mut().take_output() {
                break list?;
            }
        };
        sampler.update_nodes(list).await;
    }
}

/// Draws each new view until the user presses q, Esc or Ctrl-C.
fn run_display(
    terminal: &mut ratatui::DefaultTerminal,
    views: &mut mpsc::Receiver<Result<TopView, CliError>>,
) -> Result<(), CliError> {
    let mut last = TopView::default();
    let mut needs_redraw = true;
    loop {
        while let Ok(view) = views.try_recv() {
            last = view?;
            needs_redraw = true;
        }
        if std::mem::take(&mut needs_redraw) {
            terminal.draw(|frame| screen::draw(&last, frame.area(), frame.buffer_mut()))?;
        }
        if !event::poll(INPUT_POLL_TIMEOUT)? {
            continue;
        }
        match event::read()? {
            Event::Key(key) => {
                let is_ctrl_c = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
                if is_ctrl_c || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc) {
                    return Ok(());
                }
            }
            Event::Resize(..) => needs_redraw = true,
            _ => {}
        }
    }
}
