//! The wording of uses, limits and warnings, shared by the command-line tool and the console.

use super::{Entry, Limit, Origin, Resource, Scope};
use wire::text::Readable;

impl Scope {
    /// A short stable name, for JSON and metrics.
    pub fn slug(self) -> &'static str {
        match self {
            Scope::Cluster => "cluster",
            Scope::Tenant => "tenant",
            Scope::Hidden => "hidden",
            Scope::Namespace => "namespace",
            Scope::Topic => "topic",
        }
    }
}

impl Limit {
    /// The [`Limit::ratio`] in percent, rounded down.
    pub fn percent(&self) -> u64 {
        let percent = u128::from(self.used) * 100 / u128::from(self.max.max(1));
        percent.try_into().unwrap_or(u64::MAX)
    }
}

impl Entry {
    /// Names the cluster, tenant, namespace or topic in a table. Unprintable bytes are escaped.
    pub fn label(&self) -> String {
        match self.scope {
            Scope::Cluster => String::from("cluster"),
            Scope::Tenant if self.name.is_empty() => String::from("(hidden tenants)"),
            Scope::Tenant => format!("tenant {}", self.name.readable()),
            Scope::Hidden => String::from("(hidden namespaces)"),
            Scope::Namespace if self.name.is_empty() => String::from("(no namespace)"),
            Scope::Namespace => format!("{}/", self.name.readable()),
            Scope::Topic => self.name.readable(),
        }
    }

    /// Formats an amount of the entry's resource, such as `1.5 MiB` or `12`.
    pub fn format_amount(&self, amount: u64) -> String {
        if !self.resource.is_bytes() {
            return amount.to_string();
        }

        let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
        match units.find(|(shift, _)| amount >> shift > 0) {
            Some((shift, unit)) => format!("{:.1} {unit}", amount as f64 / (1_u64 << shift) as f64),
            None => format!("{amount} B"),
        }
    }

    /// Describes the total and the cap, or returns `None` if the entry has neither.
    pub fn describe_limits(&self) -> Option<String> {
        let limits = self.total.iter().chain(&self.cap).map(|limit| self.describe(limit));
        let text = limits.reduce(|total, cap| format!("{total}; {cap}"))?;
        let text = if self.origin == Origin::Automatic { text + ", automatic" } else { text };
        Some(if self.evicts { text + ", evicts" } else { text })
    }

    /// Names the limit, its use and the remedy, if the entry [is nearly
    /// full](Entry::is_nearly_full).
    pub fn warning(&self) -> Option<String> {
        let limit = self.fullest().filter(|_| self.is_nearly_full())?;
        let subject = match self.scope {
            Scope::Cluster => String::from("the cluster"),
            Scope::Tenant if self.name.is_empty() => String::from("a tenant that you may not see"),
            Scope::Tenant => format!("tenant \"{}\"", self.name.readable()),
            Scope::Hidden => String::from("a namespace that you may not see"),
            Scope::Namespace => format!("namespace \"{}\"", self.name.readable()),
            Scope::Topic => format!("queue \"{}\"", self.name.readable()),
        };

        let kind = if self.scope == Scope::Tenant { "share of" } else { "limit on" };
        let bound = format!("its {kind} {}", self.resource.phrase());
        let state = match (self.is_full(), self.scope) {
            (false, _) => format!("is at {} % of {bound}", limit.percent()),
            // Many small users of the cluster's resources together get more than a single one does.
            (true, Scope::Cluster) => {
                format!("is at {} % of {bound}, and may refuse writes", limit.percent())
            }
            (true, Scope::Tenant) => format!("has used {bound}, and its writes are refused"),
            (true, _) => format!("has reached {bound}, and refuses writes"),
        };

        let used = self.format_amount(limit.used);
        let max = self.format_amount(limit.max);
        let place = limit.shard.map_or(String::from("total"), |shard| format!("shard {shard}"));
        Some(format!("{subject} {state}: {used} of {max} in {place}. {}", self.remedy(&limit)))
    }

    fn describe(&self, limit: &Limit) -> String {
        let max = self.format_amount(limit.max);
        if self.scope == Scope::Tenant {
            return format!("{max} as its share");
        }

        let Some(shard) = limit.shard else {
            let for_one = self.format_amount(limit.full_at);
            return match limit.full_at < limit.max {
                true => format!("{max} in total, {for_one} for one queue"),
                false => format!("{max} in total"),
            };
        };

        let unit = if self.scope == Scope::Topic { "partition" } else { "shard" };
        match limit.used == self.used {
            true => format!("{max} per {unit}"),
            false => {
                format!("{max} per {unit}, {} in shard {shard}", self.format_amount(limit.used))
            }
        }
    }

    fn remedy(&self, limit: &Limit) -> &'static str {
        use Resource::*;
        let is_total = self.origin == Origin::Total && limit.shard.is_none();
        match (self.scope, self.resource) {
            (_, CacheMemory | UnevictableMemory) if is_total => {
                "Delete keys, or raise its total with `tercet cluster limit`"
            }
            _ if is_total => {
                "Consume or purge messages, or raise its total with `tercet cluster limit`"
            }
            (_, CacheMemory | UnevictableMemory) if limit.shard.is_some() => {
                "Delete keys, or raise its budget with `tercet cache namespace set`"
            }
            (Scope::Tenant, UnevictableMemory) => {
                "Delete keys, lower its budgets, or raise cache-total with `tercet cluster config set`"
            }
            (_, CacheMemory | UnevictableMemory) => {
                "Delete keys, or raise cache-total with `tercet cluster config set`"
            }
            (Scope::Cluster | Scope::Tenant, QueueMemory) => {
                "Consume or purge messages, or raise --queue-memory"
            }
            (Scope::Cluster | Scope::Tenant, QueueDisk) => {
                "Consume or purge messages, or raise --queue-disk"
            }
            (Scope::Topic, QueueDisk) => "Consume or purge messages, or raise its --bytes-max",
            (Scope::Topic, _) => "Consume or purge messages, or raise its --messages-max",
            (_, QueueMemory | QueueDisk | Messages) => {
                "Consume or purge messages, or raise its quota with `tercet queue quota`"
            }
            (_, Locks | Grants) => {
                "Release locks, or raise locks-max with `tercet cluster config set`"
            }
            (_, Queues) => {
                "Empty some queues, or raise queues-max with `tercet cluster config set`"
            }
            (_, CacheBudgets) => {
                "Lower a budget, or raise cache-total with `tercet cluster config set`"
            }
            (_, Keys | Partitions | Schedules) => {
                "Delete some, or add shards with `tercet cluster split`"
            }
            _ => "This limit is fixed, so use fewer of them",
        }
    }
}
