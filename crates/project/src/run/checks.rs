//! Waits until a project is seen to do what it did before a change. The leader observes and
//! compares; [`plan::evidence`](crate::plan::evidence) decides what follows.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::Duration,
};

use shoal_api_types::wire::{Checks, ChecksRequest, LostFact};
use shoal_types::behavior::LossKind;
use tokio::time::Instant;

use super::{context::Context, retry::retry, wait::Wait, watch::last_lines};
use crate::{
    error::{Error, Result, ServiceFailure},
    model::{
        event::{Channel, Event, Reporter as _},
        hazard::Hazard,
        history::History,
        options::OnLoss,
        stack::Stack,
    },
    plan::{
        evidence::{self, Evidence},
        safety::Safety,
    },
    text::printable::one_line,
};

const POLL: Duration = Duration::from_secs(1);

/// The leader's grace periods end sooner, unless tasks keep restarting.
const TIMEOUT: Duration = Duration::from_mins(5);

/// Nodes reconnect after an election.
const NODE_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Checker<'a> {
    cx: &'a Context,
    stack: &'a str,
    request: ChecksRequest,
    quiet: bool,
    pub(crate) on_loss: OnLoss,
    /// The user has chosen to keep a change despite its losses.
    is_kept: Cell<bool>,
    /// Replaces the advice to roll back.
    pub(crate) way_back: Option<String>,
    /// The IDs of the losses that precede the change.
    known: RefCell<BTreeSet<String>>,
    /// Once the checks have settled, the services whose node has not answered.
    unanswered: RefCell<Option<Vec<String>>>,
}

impl<'a> Checker<'a> {
    pub fn new(
        cx: &'a Context,
        stack: &'a str,
        history: &History,
        request: ChecksRequest,
        quiet: bool,
    ) -> Self {
        let known = RefCell::new(
            history
                .losses
                .iter()
                .filter(|loss| loss.kind != LossKind::FirstStart)
                .map(|loss| loss.id.clone())
                .collect(),
        );
        Self {
            cx,
            stack,
            request,
            quiet,
            on_loss: OnLoss::default(),
            is_kept: Cell::new(false),
            way_back: None,
            known,
            unanswered: RefCell::default(),
        }
    }

    async fn send(&self, request: ChecksRequest) -> Result<Checks> {
        retry(self.cx, async |_| {
            Ok(self.cx.check_stack(self.stack, &request).await?)
        })
        .await
    }

    /// Brings the cluster's memory up to date, and notes what is already lost.
    pub(crate) async fn begin(&self, pages: bool) -> Result<Checks> {
        let request = ChecksRequest {
            pages,
            learn: true,
            accept: Vec::new(),
            ..self.request.clone()
        };
        let checks = self.send(request).await?;

        evidence::note_earlier(&mut self.known.borrow_mut(), &checks.losses, pages);
        Ok(checks)
    }

    /// Counts the earlier losses as caused by this change. A missing task may be the fault of its node.
    pub(crate) fn forget_earlier(&self) {
        self.known.borrow_mut().retain(|id| id.ends_with(":task"));
    }

    /// Returns once a database has failed its first start, or has opened other data. It
    /// runs beside a rollout, so that few writes reach the wrong place.
    pub(crate) async fn guard(&self) -> Vec<LostFact> {
        let mut evidence = Evidence::after(self.known.borrow().clone());
        let with_data = self.on_loss != OnLoss::Keep;
        let found = Wait::unlimited(self.cx).every(POLL / 2).until(async |_| {
            // The rollout reports a broken connection.
            let mut losses = self
                .cx
                .check_stack(self.stack, &self.request)
                .await
                .unwrap_or_default()
                .losses;
            losses.retain(|own| {
                own.kind == LossKind::FirstStart || (with_data && own.kind == LossKind::Data)
            });
            evidence.add(losses, false);
            Ok(Some(evidence.caused()).filter(|lost| !lost.is_empty()))
        });
        found.await.unwrap_or_default()
    }

    /// Waits until each fact has returned or is certainly lost, and says what was not checked.
    pub async fn settle(&self) -> Result<Evidence> {
        let (mut evidence, began) = (Evidence::after(self.known.borrow().clone()), Instant::now());
        let mut board = self.cx.board(Channel::Notes, self.quiet);

        let checks = Wait::within(self.cx, TIMEOUT)
            .every(POLL)
            .until(async |is_late| {
                let checks = self
                    .send(ChecksRequest {
                        pages: true,
                        ..self.request.clone()
                    })
                    .await?;
                let is_decided = evidence.add(checks.losses.clone(), is_late);
                let awaits_node = began.elapsed() < NODE_TIMEOUT
                    && checks.services.iter().any(|own| own.is_unreachable);
                if is_decided && !awaits_node {
                    return Ok(Some(checks));
                }

                if let Some(loss) = checks.losses.first() {
                    board.show(
                        "checks",
                        &format!("waiting for {}", one_line(&loss.service)),
                        None,
                    )?;
                }
                Ok(None)
            })
            .await?;
        board.clear();

        for own in checks
            .services
            .iter()
            .filter(|own| !own.unchecked.is_empty())
        {
            self.cx.note(one_line(&format!(
                "Not checked: {}, because {}",
                own.name, own.unchecked
            )));
        }
        for own in checks
            .losses
            .iter()
            .filter(|own| own.kind == LossKind::FirstStart && own.is_pending)
        {
            self.cx.note(format!("WARNING: {}", evidence::line(own)));
        }

        let unanswered = checks.services.iter().filter(|own| own.is_unreachable);
        self.unanswered
            .replace(Some(unanswered.map(|own| own.name.clone()).collect()));
        evidence.services = checks.services;
        Ok(evidence)
    }

    /// Fails if a change must be undone for the losses that it has `caused`.
    pub(crate) async fn permit(&self, caused: &[LostFact]) -> Result {
        let is_kept = match self.on_loss {
            _ if caused.is_empty() => true,
            _ if caused.iter().any(|loss| loss.kind == LossKind::FirstStart) => false,
            OnLoss::Undo => false,
            OnLoss::Keep => true,
            OnLoss::Ask => {
                let lines: Vec<_> = caused.iter().map(evidence::line).collect();
                let question = format!(
                    "\n{}\nKeep this change instead of undoing it?",
                    lines.join("\n")
                );
                self.is_kept.set(self.cx.caller.confirm(question).await);
                self.is_kept.get()
            }
        };
        if is_kept {
            Ok(())
        } else {
            let _ = self.cx.report(Event::Lost(caused));
            Err(self.failure(caused).await)
        }
    }

    /// Stores the observed facts, and drops accepted ones. With `confirm`, losses become problems at once.
    pub async fn store(&self, confirm: bool) -> Result {
        let request = ChecksRequest {
            pages: true,
            learn: true,
            confirm,
            ..self.request.clone()
        };
        self.send(request).await.map(drop)
    }

    /// Ends a change that stays in place. If the exit status `vouches` for the project, a loss is an
    /// error, unless the user has chosen to keep it. Otherwise it is a warning.
    pub(crate) async fn conclude(&self, lost: &[LostFact], vouches: bool) -> Result {
        let is_strict = vouches && self.on_loss != OnLoss::Keep && !self.is_kept.get();

        // The leader would learn this a moment later, but the user's next command may come first.
        let unanswered = self.unanswered.take();
        if unanswered.is_some()
            || !self.request.accept.is_empty()
            || !self.known.borrow().is_empty()
        {
            self.store(!lost.is_empty()).await?;
        }

        if lost.is_empty() {
            return match unanswered.filter(|names| is_strict && !names.is_empty()) {
                Some(names) => Err(Error::Message(evidence::unseen(self.stack, &names))),
                None => Ok(()),
            };
        }

        let text = evidence::remaining(self.stack, lost, self.way_back.as_deref());
        if is_strict {
            return Err(Error::Message(text));
        }
        self.cx.note(format!("WARNING: {text}"));
        Ok(())
    }

    /// Returns the error for `lost`, with the output of the task that is most likely its cause.
    pub(crate) async fn failure(&self, lost: &[LostFact]) -> Error {
        let first = lost.first().cloned().unwrap_or_default();
        let mut details = match self.cx.task(&first.task).await {
            Ok(task) => last_lines(self.cx, &task).await,
            Err(_) => String::new(),
        };
        details.extend(
            lost.iter()
                .skip(1)
                .map(|loss| format!("\n{}", evidence::line(loss))),
        );
        details.extend([
            "\nIf you intend that, add: ".to_owned(),
            evidence::flags(lost),
        ]);

        Error::Service(Box::new(ServiceFailure {
            service: first.service,
            cause: format!("it {}", one_line(&first.message)),
            task: Some(first.task),
            details,
        }))
    }
}

/// Checks a project after a change that only the user can take back.
pub(crate) async fn after_change(
    cx: &Context,
    stack: &str,
    consent: &Safety,
    hazards: &[Hazard],
    way_back: Option<String>,
    quiet: bool,
) -> Result {
    let history = retry(cx, async |_| History::read(cx, &Stack(stack)).await).await?;
    let request = evidence::request(consent, hazards, None);
    let checker = Checker {
        way_back,
        ..Checker::new(cx, stack, &history, request, quiet)
    };

    let evidence = Box::pin(checker.settle()).await?;
    Box::pin(checker.conclude(&evidence.lost, true)).await
}
