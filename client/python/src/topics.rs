//! Managing topics: their settings, subscriptions, schedules and dead letters.

use crate::call::Call;
use crate::convert::{Binary, Data, Integer, Seconds, Text, error};
use crate::local::Local;
use crate::queues::Topic;
use client::text::kebab_case;
use client::topic::{
    Condition, MessageState, Missed, NewMessage, OnFailure, Policy, Schedule, Scheduled, Selection,
    SubQueue, SubscriptionOptions, SubscriptionStats, WhenFull,
};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use std::num::NonZeroU32;
use std::time::UNIX_EPOCH;
use wire::Code;

/// The calls that manage a topic or a subscription.
#[pyclass(frozen, module = "tercet._native")]
pub struct Manager(Local<client::topic::Topic>);

type Setter = Box<dyn Fn(&mut Policy) + Send + Sync>;

/// The policy fields that a caller named, as keyword arguments.
struct Settings(Vec<Setter>);

impl Settings {
    fn of(given: &Bound<'_, PyDict>) -> PyResult<Settings> {
        let setters = given.iter().filter(|(_, value)| !value.is_none());
        let setters = setters.map(|(name, value)| setter(&name.extract::<String>()?, &value));
        Ok(Settings(setters.collect::<PyResult<_>>()?))
    }

    fn apply(&self, policy: &mut Policy) {
        self.0.iter().for_each(|set| set(policy));
    }

    fn applied_to(&self, mut policy: Policy) -> Policy {
        self.apply(&mut policy);
        policy
    }
}

/// Parses the keyword argument `name=value` into a function that sets that field of a policy.
fn setter(name: &str, value: &Bound<'_, PyAny>) -> PyResult<Setter> {
    fn set<T: Copy + Send + Sync + 'static>(value: T, field: fn(&mut Policy) -> &mut T) -> Setter {
        Box::new(move |policy| *field(policy) = value)
    }

    let count = || Ok::<_, PyErr>(value.extract::<Integer<u32>>()?.0);
    let size = || Ok::<_, PyErr>(value.extract::<Integer<u64>>()?.0);
    let ms = || {
        let Seconds(duration) = value.extract()?;
        Ok::<_, PyErr>(u32::try_from(duration.as_millis()).unwrap_or(u32::MAX))
    };

    Ok(match name {
        "partitions" => set(count()?, |it| &mut it.partitions),
        "deliveries_max" => set(count()?, |it| &mut it.deliveries_max),
        "backoff" => set(ms()?, |it| &mut it.backoff_ms),
        "backoff_max" => set(ms()?, |it| &mut it.backoff_ms_max),
        "ageing" => set(ms()?, |it| &mut it.ageing_ms),
        "dedup" => set(ms()?, |it| &mut it.dedup_ms),
        "ttl" => set(ms()?, |it| &mut it.ttl_ms),
        "retain" => set(ms()?, |it| &mut it.retain_ms),
        "group_in_flight_max" => set(count()?, |it| &mut it.group_flights),
        "on_failure" => {
            let names = ["block", "skip", "dead-letter"];
            let chosen = choose(name, &value.extract::<String>()?, &names, OnFailure::ALL)?;
            set(chosen, |it| &mut it.on_failure)
        }
        "when_full" => {
            let names = ["reject", "wait"];
            let chosen = choose(name, &value.extract::<String>()?, &names, WhenFull::ALL)?;
            set(chosen, |it| &mut it.when_full)
        }
        "messages_max" => set(size()?, |it| &mut it.messages_max),
        "bytes_max" => set(size()?, |it| &mut it.bytes_max),
        "dead_max" => set(size()?, |it| &mut it.dead_max),
        _ => {
            let text = format!("{name:?} is not a setting. See tercet.Settings");
            return Err(PyTypeError::new_err(text));
        }
    })
}

/// Returns the one of `values` whose name is `given`.
fn choose<T: Copy>(what: &str, given: &str, names: &[&str], values: &[T]) -> PyResult<T> {
    let found = names.iter().zip(values).find(|(name, _)| **name == given);
    let expected =
        || error("InvalidArgument", &format!("{what} must be one of {names:?}; got {given:?}"));
    found.map(|(_, value)| *value).ok_or_else(expected)
}

#[pymethods]
impl Manager {
    #[new]
    fn new(topic: &Topic) -> PyResult<Manager> {
        Ok(Manager(Local::new(topic.0.get()?.clone())))
    }

    /// Creates the topic. An existing one is accepted if it has the named settings, and gets them
    /// if it has only defaults.
    fn create(&self, settings: &Bound<'_, PyDict>) -> PyResult<Call> {
        let topic = self.0.get()?.clone();
        let settings = Settings::of(settings)?;

        Ok(Call::new(async move {
            let conflict = match topic.create(settings.applied_to(Policy::DEFAULT)).await {
                Err(error) if error.code() == Some(Code::TopicChanged) => error,
                created => return created,
            };

            match topic.policy().await? {
                Some(found) if settings.applied_to(found) == found => Ok(()),
                Some(Policy::DEFAULT) => {
                    topic.declare(move |it| settings.apply(it)).await.map(drop)
                }
                _ => Err(conflict),
            }
        }))
    }

    fn declare(&self, settings: &Bound<'_, PyDict>) -> PyResult<Call> {
        let settings = Settings::of(settings)?;
        let declared = self.0.get()?.declare(move |it| settings.apply(it));
        Ok(Call::new(async { declared.await.map(drop) }))
    }

    fn delete(&self) -> PyResult<Call> {
        Ok(Call::new(self.0.get()?.delete()))
    }

    fn subscription(&self, name: &str) -> PyResult<Topic> {
        Ok(Topic(Local::new(self.0.get()?.subscription(name))))
    }

    /// Creates or updates the subscription `name`. Each condition in `filter` is a tuple
    /// `(header, value, is_prefix)`: the header must equal the value, or start with it if
    /// `is_prefix` is true.
    fn subscribe(
        &self,
        name: &str,
        filter: Option<Vec<(String, Vec<u8>, bool)>>,
        from_retained: bool,
        drop_oldest: Option<bool>,
        temporary_and_inherit: (bool, bool),
        settings: &Bound<'_, PyDict>,
    ) -> PyResult<Call> {
        let (temporary, inherit) = temporary_and_inherit;
        let settings = Settings::of(settings)?;
        let condition = |(header, value, is_prefix): (String, Vec<u8>, bool)| match is_prefix {
            true => Condition::starts_with(header, value),
            false => Condition::equals(header, value),
        };

        let mut options = SubscriptionOptions::new().policy(move |it| settings.apply(it));
        if let Some(conditions) = filter {
            options = options.filter(conditions.into_iter().map(condition));
        }
        if let Some(drops) = drop_oldest {
            options = options.drop_oldest(drops);
        }
        if from_retained {
            options = options.from_retained();
        }
        if temporary {
            options = options.temporary();
        }
        if inherit {
            options = options.inherit();
        }

        let subscribed = self.0.get()?.subscribe(name, options);
        Ok(Call::new(async { subscribed.await.map(drop) }))
    }

    fn totals(&self) -> PyResult<Call> {
        let summary = self.0.get()?.summary();
        Ok(Call::new(async {
            let total = summary.await?.total;
            Ok((total.ready, total.in_flight, total.delayed, total.dead))
        }))
    }

    fn lacks_default(&self) -> PyResult<Call> {
        Ok(Call::new(self.0.get()?.lacks_default()))
    }

    fn subscriptions(&self) -> PyResult<Call> {
        let all = self.0.get()?.subscriptions();
        let row = |subscription: SubscriptionStats| {
            let total = subscription.stats.total;
            (Text(subscription.name), (total.ready, total.in_flight, total.delayed, total.dead))
        };
        Ok(Call::new(async move { Ok(all.await?.into_iter().map(row).collect::<Vec<_>>()) }))
    }

    fn schedule(
        &self,
        name: &str,
        body: Data<'_>,
        when: String,
        zone: String,
        missed: &str,
        priority: Integer<u8>,
    ) -> PyResult<Call> {
        let missed = choose("missed", missed, &["skip", "once", "all"], Missed::ALL)?;
        let schedule =
            Schedule { zone, missed, priority: priority.0, ..Schedule::cron(when, body.0) };
        Ok(Call::new(self.0.get()?.schedule(name, schedule)))
    }

    fn unschedule(&self, name: &str) -> PyResult<Call> {
        Ok(Call::new(self.0.get()?.unschedule(name)))
    }

    fn schedules(&self) -> PyResult<Call> {
        let all = self.0.get()?.schedules();
        let row = |Scheduled { label, schedule, next, pushed, skipped }| {
            let since_epoch = next.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let next = since_epoch.map(|it| it.as_secs_f64());
            let body = Binary(schedule.payload);
            (Text(label), body, schedule.when, schedule.zone, next, pushed, skipped)
        };

        Ok(Call::new(async move { Ok(all.await?.into_iter().map(row).collect::<Vec<_>>()) }))
    }

    /// Returns the bodies that contain the given bytes, of the messages that are not in flight.
    fn waiting_bodies(&self, containing: Data<'_>) -> PyResult<Call> {
        let mut reader = self.0.get()?.peek(Selection::of(SubQueue::Live));
        let wanted = containing.0.to_vec();
        let is_match = move |message: &NewMessage| {
            message.stage != MessageState::InFlight
                && message.payload.windows(wanted.len()).any(|window| window == wanted)
        };

        Ok(Call::new(async move {
            let mut bodies = Vec::new();
            loop {
                let page = reader.next(u32::MAX).await?;
                if page.is_empty() {
                    break;
                }
                bodies.extend(page.into_iter().filter(&is_match).map(|it| Binary(it.payload)));
            }
            Ok(bodies)
        }))
    }

    /// Reads up to `most` dead letters, without removing them.
    fn dead_letters(&self, most: Integer<u32>) -> PyResult<Call> {
        let mut reader = self.0.get()?.peek(Selection::of(SubQueue::Dead));

        // Each row has the fields of the Python class `DeadLetter`, in their order.
        let row = |message: NewMessage| {
            let body = Binary(message.payload);
            let id_when_sent = message.first.to_string();
            let reason =
                message.history.last().map_or_else(String::new, |last| kebab_case(last.event));
            let headers =
                message.headers.into_iter().map(|(name, value)| (Text(name), Binary(value)));
            let headers = Vec::from_iter(headers);
            let dead_letter_id = message.id.to_string();
            let group = Text(message.group);
            (body, id_when_sent, group, message.failures, reason, headers, dead_letter_id)
        };

        Ok(Call::new(async move {
            let mut rows = Vec::new();
            while (rows.len() as u32) < most.0 {
                let left = most.0 - rows.len() as u32;
                let page = reader.next(left).await?;
                if page.is_empty() {
                    break;
                }
                rows.extend(page.into_iter().map(row));
            }
            Ok(rows)
        }))
    }

    /// Redrives or purges the dead letters, or only the one at `position`, or those of a group.
    fn change_dead_letters(
        &self,
        purges: bool,
        position: Option<&str>,
        group: Option<Data<'_>>,
        rate: Integer<u32>,
    ) -> PyResult<Call> {
        let invalid =
            |_| error("InvalidArgument", "this is not a dead letter that dead_letters() returned");
        let id = position.map(str::parse).transpose().map_err(invalid)?;

        let mut which = Selection::of(SubQueue::Dead);
        if let Some(id) = id {
            which = which.id(id);
        }
        if let Some(group) = group {
            which = which.group(group.0);
        }

        let topic = self.0.get()?;
        Ok(Call::new(if purges {
            topic.purge(which)
        } else {
            topic.redrive(which, NonZeroU32::new(rate.0))
        }))
    }
}
