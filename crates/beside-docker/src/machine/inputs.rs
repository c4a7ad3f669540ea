//! Takes the inputs and the time, and starts what follows from them.

use std::time::{Duration, Instant};

use engine_types::{Error, Result};
use serde_json::Value;

use super::messages::{Call, Input, MeshNews, Ticket};
use super::state::{Machine, schedule};
use crate::records::NAME;

/// How long Docker waits for something that it needs.
const DEADLINE: Duration = Duration::from_secs(30);
/// How long it waits for work that can go on without it.
const COURTESY: Duration = Duration::from_secs(10);

/// A `Join` is given up this long before its deadline, because its refusal takes a job.
const TO_REFUSE: Duration = Duration::from_secs(5);

impl Machine {
    pub fn handle_input(&mut self, now: Instant, input: Input) {
        self.now = self.now.max(now);
        match input {
            Input::Call(ticket, call) => self.handle_call(ticket, call),
            Input::Done(ticket, outcome) => {
                if let Some(then) = self.jobs.remove(&ticket) {
                    then(self, outcome);
                }
            }
            Input::DockerAnswers(is_answering) => {
                self.docker.is_answering = is_answering;
                self.docker.unread = None;

                self.survey_all();
            }
            Input::Event(event) => self.handle_event(event),
            Input::Mesh(news) if news == self.mesh => return,
            Input::Mesh(news) => self.handle_mesh(news),
            Input::Ended(gone) => self.reclaim(|endpoint| {
                let netns = endpoint.netns.as_ref();
                netns.is_some_and(|netns| gone.contains(netns))
            }),
            Input::Leaving(is_leaving) => {
                self.surveys.is_leaving = is_leaving;
                schedule(&mut self.surveys.networks_at, self.now);
            }
        }
        self.advance();
    }

    /// Call this every second.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.fail_late_joins(now + TO_REFUSE);
        let late = self.calls.iter().filter(|(_, (at, _))| *at <= now);
        let late = Vec::from_iter(late.map(|(call, (_, answer))| (*call, answer.clone())));
        for (call, answer) in late {
            if answer.is_err() {
                self.survey_after_failure();
            }
            self.answer(call, answer);
        }
        self.release_unclaimed();
        self.advance();
    }

    fn advance(&mut self) {
        self.advance_endpoints();
        self.advance_anchors();
        self.advance_descriptions();
        self.advance_survey();
    }

    fn survey_all(&mut self) {
        self.surveys.backoff = Duration::ZERO;
        self.surveys.all_at = Some(self.now);
    }

    fn handle_mesh(&mut self, news: MeshNews) {
        if news.is_member && !self.mesh.is_member {
            self.survey_all();
        }
        schedule(&mut self.surveys.networks_at, self.now);
        schedule(&mut self.describe_at, self.now);
        let former = &mut self.networks.former;
        former.retain(|_, id| {
            !news.is_member || news.networks.iter().any(|network| network.id == *id)
        });
        self.mesh = news;
    }

    fn handle_call(&mut self, ticket: Ticket, call: Call) {
        let late = match call {
            Call::ReleasePool(_) | Call::DeleteNetwork(_) | Call::DeleteEndpoint(_) => {
                (self.now + COURTESY, Ok(Value::Null))
            }
            _ => {
                let text = format!("{NAME} has not finished in time: see journalctl -u {NAME}");
                (self.now + DEADLINE, Err(Error::unavailable(text)))
            }
        };
        self.calls.insert(ticket, late);
        if let Err(error) = self.begin_call(ticket, call) {
            self.answer(ticket, Err(error));
        }
    }

    fn begin_call(&mut self, ticket: Ticket, call: Call) -> Result<()> {
        match call {
            Call::RequestPool(request) => self.request_pool(ticket, request)?,
            Call::ReleasePool(id) => self.release_pool(ticket, &id),
            Call::RequestAddress(request) => self.request_address(ticket, &request)?,
            Call::CreateNetwork(request) => self.create_network(ticket, &request)?,
            Call::DeleteNetwork(id) => self.unbind(Some(ticket), id),
            Call::CreateEndpoint(request) => self.create_endpoint(ticket, request)?,
            Call::Join(request) => {
                if let Err(error) = self.join(ticket, &request) {
                    self.refuse_join(error, move |machine, error| {
                        machine.answer(ticket, Err(error))
                    });
                }
            }
            Call::DeleteEndpoint(id) => self.delete_endpoint(Some(ticket), &id),
            Call::Settle => {
                self.surveys.waiting.push(ticket);
                schedule(&mut self.surveys.networks_at, self.now);
            }
        }
        Ok(())
    }
}
