//! One submission of a form: the question to the viewer, and the output afterwards.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::BTreeSet,
    ops::Deref,
    rc::Rc,
};

use jiff::{SignedDuration, Timestamp};
use shoal_api_types::{
    client::Client,
    wire::{Identity, Time},
};
use shoal_image_name::digest::Digest;
use shoal_project::{
    error::{Error, Result},
    model::event::{Channel, Event, Fraction, ProgressLines, Reporter},
    plan::{proposal::Proposal, safety::Safety, summary::Summary},
    platform::local_user,
    run::context::{Caller, Context},
    text::shell::quote_if_needed,
};
use tokio::sync::oneshot;

use super::{operations, wording};
use crate::{
    job::{Job, Operation, Reply, Review, Step},
    query::Fields,
    threads::OwnLogin,
};

const MAX_LINES: usize = 500;
/// An operation is interrupted when its login ends.
const MIN_LOGIN: SignedDuration = SignedDuration::from_mins(10);

pub(crate) struct Request {
    pub(crate) job: Job,
    pub(crate) form: Fields,
    /// The viewer's connection. The job has no other access.
    pub(crate) api: Client,
    pub(crate) viewer: Identity,
    /// The viewer is the user who runs this process.
    pub(crate) is_local: bool,
    pub(crate) _login: Option<OwnLogin>,
}

pub(super) struct Run {
    request: Request,
    pub(super) reply: RefCell<Reply>,
    sender: Cell<Option<oneshot::Sender<Reply>>>,
    /// The output from before the confirmation.
    notes: RefCell<Vec<String>>,
    /// The ID of the operation, once the job is confirmed.
    id: OnceCell<String>,
}

impl Run {
    pub(super) fn new(request: Request, sender: oneshot::Sender<Reply>) -> Self {
        Self {
            request,
            reply: RefCell::default(),
            sender: Cell::new(Some(sender)),
            notes: RefCell::default(),
            id: OnceCell::new(),
        }
    }

    pub(super) fn context(self: &Rc<Self>) -> Context {
        let cx = Context {
            api: self.api.clone().with_own_connections(),
            reporter: self.clone(),
            caller: self.clone(),
        };
        if self.job.is_of_project() {
            cx.for_stack(self.target())
        } else {
            cx
        }
    }

    pub(super) fn target(&self) -> &str {
        self.form.get("target").trim()
    }

    /// Returns the command `shoal project` for the target.
    pub(super) fn command(&self, rest: &str) -> String {
        format!("shoal project -p {} {rest}", quote_if_needed(self.target()))
    }

    /// Returns `name` as a flag, if the form has checked the box of that name.
    pub(super) fn switch(&self, name: &str) -> String {
        if self.form.is_set(name) {
            format!(" --{name}")
        } else {
            String::new()
        }
    }

    /// Succeeds only if the form confirms exactly this plan. Otherwise the viewer gets to see it.
    pub(super) fn confirm(&self, mut review: Review) -> Result<Safety> {
        let plan = review
            .basis
            .clone()
            .unwrap_or_else(|| review.lines.join("\n"));
        let text = format!(
            "{:?}",
            (self.target(), &review.command, plan, &review.hazards)
        );
        Digest::of(text.as_bytes())
            .hex()
            .clone_into(&mut review.digest);
        let mut accept: Vec<_> = review.hazards.iter().map(|(id, _)| id.clone()).collect();
        accept.dedup();
        review.command += &flags("accept", &accept);

        let objection = self.objection(&review);
        if let Some(reason) = objection {
            self.reply.borrow_mut().error = self
                .form
                .is_set("plan")
                .then(|| (409, format!("Nothing was changed. {reason}")));
            review.notes.append(&mut self.notes.take());
            self.answer(Step::Review(review));
            return Err(Error::Reported);
        }

        let id = self
            .id
            .get_or_init(|| hex::encode(rand::random::<[u8; 16]>()));
        operations::add(Operation {
            id: id.clone(),
            owner: self.viewer.clone(),
            job: self.job,
            target: self.target().to_owned(),
            command: review.command,
            started_at: Time::from(shoal_types::Timestamp::from_unix(
                Timestamp::now().as_second(),
                0,
            )),
            lines: Default::default(),
            progress: Default::default(),
            result: None,
        });
        self.answer(Step::Started(id.clone()));
        Ok(Safety { accept })
    }

    fn objection(&self, review: &Review) -> Option<&'static str> {
        let end = self.viewer.expires_at.and_then(Time::to_jiff);
        if self.form.get("plan") != review.digest {
            Some("The plan is no longer the one that you saw. Check it again.")
        } else if !(0..review.hazards.len())
            .all(|index| self.form.is_set(&format!("accept-{index}")))
        {
            Some("Accept each hazard first.")
        } else if review.deletes_data && self.form.get("confirm").trim() != self.target() {
            Some("To delete the data, type the project's name.")
        } else if end.is_some_and(|end| Timestamp::now().duration_until(end) < MIN_LOGIN) {
            Some(
                "Your login ends within ten minutes, which could interrupt the change. Sign out, and sign in again.",
            )
        } else {
            None
        }
    }

    /// Like [`Self::confirm`], for a plan without hazards.
    pub(super) fn confirm_lines(&self, lines: Vec<String>, command: String) -> Result {
        self.confirm(Review {
            lines,
            command,
            ..Review::default()
        })
        .map(drop)
    }

    pub(super) async fn confirm_and_apply(
        &self,
        cx: &Context,
        proposal: &Proposal,
        command: String,
    ) -> Result {
        let consent = self.confirm(Review {
            lines: Summary {
                hazards: &[],
                ..proposal.summary()
            }
            .lines(),
            hazards: proposal
                .hazards
                .iter()
                .map(|own| (own.id.clone(), own.text.clone()))
                .collect(),
            notes: proposal.remarks.clone(),
            command,
            ..Review::default()
        })?;
        proposal.apply(cx, &consent).await
    }

    /// Sends the reply, unless one has been sent.
    pub(super) fn answer(&self, step: Step) {
        // The viewer may have closed the tab.
        if let Some(sender) = self.sender.take() {
            let _ = sender.send(Reply {
                step,
                ..self.reply.take()
            });
        }
    }

    pub(super) fn finish(&self, result: Result) {
        let result = result.map_err(|error| match error {
            Error::Refused { status, body } => (status, body.message),
            error => (400, error.to_string()),
        });
        let result = result.map_err(|(status, text)| (status, wording::for_page(&text)));
        match (self.id.get(), result) {
            (Some(id), result) => operations::edit(id, |own| {
                own.result = Some(result.map_err(|(_, text)| text));
            }),
            (None, Ok(())) => self.answer(Step::Unchanged(self.notes.take())),
            (None, Err(error)) => {
                self.reply.borrow_mut().error = Some(error);
                self.answer(Step::None);
            }
        }
    }
}

impl Deref for Run {
    type Target = Request;

    fn deref(&self) -> &Request {
        &self.request
    }
}

/// After a panic, the operation must not seem to run forever.
impl Drop for Run {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.finish(Err(Error::message("The operation has ended unexpectedly.")));
        }
    }
}

impl Caller for Run {
    fn user(&self) -> String {
        if self.is_local {
            local_user()
        } else {
            String::new()
        }
    }
}

impl Reporter for Run {
    fn report(&self, event: Event<'_>) -> Result {
        match (event, self.id.get()) {
            (Event::Line(text) | Event::Note(text), Some(id)) => append(id, text),
            (Event::Line(text) | Event::Note(text), None) => {
                self.notes.borrow_mut().push(text.to_owned());
            }
            _ => {}
        }
        Ok(())
    }

    fn progress(&self, _channel: Channel) -> Box<dyn ProgressLines> {
        Box::new(Progress {
            id: self.id.get().cloned().unwrap_or_default(),
            names: BTreeSet::new(),
        })
    }
}

fn append(id: &str, text: &str) {
    operations::edit(id, |own| {
        own.lines
            .extend(text.lines().map(|line| format!("{line:.2000}")));
        own.lines.drain(..own.lines.len().saturating_sub(MAX_LINES));
    });
}

struct Progress {
    id: String,
    names: BTreeSet<String>,
}

impl ProgressLines for Progress {
    fn show(&mut self, name: &str, text: &str, _fraction: Option<Fraction>) -> Result {
        self.names.insert(name.to_owned());
        operations::edit(&self.id, |own| {
            drop(own.progress.insert(name.to_owned(), text.to_owned()));
        });
        Ok(())
    }

    fn remove(&mut self, name: &str) {
        operations::edit(&self.id, |own| drop(own.progress.remove(name)));
    }

    fn clear(&mut self) {
        for name in std::mem::take(&mut self.names) {
            self.remove(&name);
        }
    }

    fn message(&mut self, text: &str) -> Result {
        self.clear();
        append(&self.id, text);
        Ok(())
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Returns ` --name VALUE` for each value that is not empty, ready for a shell.
pub(super) fn flags(name: &str, values: &[impl AsRef<str>]) -> String {
    let values = values
        .iter()
        .map(AsRef::as_ref)
        .filter(|value| !value.is_empty());
    values
        .map(|value| format!(" --{name} {}", quote_if_needed(value)))
        .collect::<Vec<_>>()
        .concat()
}
