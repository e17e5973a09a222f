//! A volume's attributes on the command line, and in what is shown of it.

use std::collections::BTreeMap;

use ballast_api::v1;
use ballast_block::attributes::Attribute::{self, *};
use ballast_block::attributes::AttributeError;
use ballast_block::show::show_size;
use clap::Args;
use serde::Serialize;

/// The flags of `volume create` and `volume set`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Limits and trash", allow_negative_numbers = true)]
#[group(id = "attributes")]
pub struct Flags {
    /// Commands a second for each host: at least 100, or `unlimited`
    #[arg(long, value_name = "COUNT", value_parser = checked(Iops))]
    iops: Option<String>,
    /// The same for each GiB of its size, or `unlimited`; the lower of the two holds
    #[arg(long, value_name = "COUNT", value_parser = checked(IopsPerGib))]
    iops_per_gib: Option<String>,
    /// MiB a second for each host, read and written: at least 16, or `unlimited`
    #[arg(long, value_name = "RATE", value_parser = checked(Throughput))]
    throughput: Option<String>,
    /// The same for each TiB of its size, or `unlimited`; the lower of the two holds
    #[arg(long, value_name = "RATE", value_parser = checked(ThroughputPerTib))]
    throughput_per_tib: Option<String>,
    /// How many times its limits it may reach for a while: 1 to 10
    #[arg(long, value_name = "TIMES", value_parser = checked(Burst))]
    burst: Option<String>,
    /// For how long; 60 unless set
    #[arg(long, value_name = "SECONDS", value_parser = checked(BurstSeconds))]
    burst_seconds: Option<String>,
    /// How long the trash keeps it once it is deleted: 24h, 7d, or 0
    #[arg(long, value_name = "TIME", value_parser = checked(KeepDeleted))]
    keep_deleted: Option<String>,
}

/// The parser of an attribute's flag.
pub fn checked(it: Attribute) -> impl Fn(&str) -> Result<String, AttributeError> + Clone {
    move |text| it.parse(text).map(|value| it.text(value))
}

impl Flags {
    /// Those that are given, by the names of their attributes.
    pub fn given(&self) -> BTreeMap<String, String> {
        let value = |attribute| match attribute {
            Iops => &self.iops,
            IopsPerGib => &self.iops_per_gib,
            Throughput => &self.throughput,
            ThroughputPerTib => &self.throughput_per_tib,
            Burst => &self.burst,
            BurstSeconds => &self.burst_seconds,
            KeepDeleted => &self.keep_deleted,
        };
        Attribute::ALL
            .into_iter()
            .filter_map(|attribute| Some((attribute.name().to_owned(), value(attribute).clone()?)))
            .collect()
    }
}

/// The fields of a volume about what its user has asked for, and gets.
#[derive(Debug, Serialize)]
pub struct Profile {
    /// Those that do not have their defaults.
    pub attributes: BTreeMap<String, String>,
    /// `null` = unlimited.
    pub iops_limit: Option<Limit>,
    pub throughput_limit: Option<Limit>,
    /// What the planner has yet to bring about.
    pub goal: Option<Goal>,
    /// `NAMESPACE/NAME`.
    pub claim: Option<String>,
    conditions: Vec<Condition>,
    in_trash: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Limit {
    per_second: u64,
    /// The size would give less than the lowest limit.
    raised: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Goal {
    replicas: Option<u32>,
    moves_to_class: bool,
}

#[derive(Debug, Serialize)]
struct Condition {
    effect: &'static str,
    code: String,
    message: String,
}

impl From<&v1::Volume> for Profile {
    fn from(it: &v1::Volume) -> Self {
        let limit = |v1::Limit { per_second, raised }| Limit { per_second, raised };
        let condition = |condition: &v1::VolumeCondition| {
            let effect = match condition.effect() {
                v1::Effect::Unspecified => "unknown",
                v1::Effect::Degraded => "degraded",
                v1::Effect::Inaccessible => "inaccessible",
                v1::Effect::DataLoss => "data-loss",
            };
            Condition { effect, code: condition.code.clone(), message: condition.message.clone() }
        };
        Self {
            attributes: it.attributes.clone(),
            iops_limit: it.iops_limit.map(limit),
            throughput_limit: it.throughput_limit.map(limit),
            goal: it.goal.map(|v1::VolumeGoal { replicas, moves_to_class }| Goal {
                replicas,
                moves_to_class,
            }),
            claim: it.claim.as_ref().map(|claim| format!("{}/{}", claim.namespace, claim.name)),
            conditions: it.conditions.iter().map(condition).collect(),
            in_trash: it.in_trash,
        }
    }
}

fn joined(parts: impl IntoIterator<Item = String>) -> Option<String> {
    Some(Vec::from_iter(parts).join(", ")).filter(|text| !text.is_empty())
}

impl Profile {
    /// Its limits in words, if it has any.
    pub fn limits(&self) -> Option<String> {
        let raised = |limit: Limit| if limit.raised { " (raised to the lowest limit)" } else { "" };
        let iops =
            self.iops_limit.map(|limit| format!("{} IOPS{}", limit.per_second, raised(limit)));
        let bytes = self
            .throughput_limit
            .map(|limit| format!("{}/s{}", show_size(limit.per_second), raised(limit)));
        let burst = self.attributes.get(Burst.name()).map(|times| format!(", bursts of {times}x"));
        Some(joined(iops.into_iter().chain(bytes))? + &burst.unwrap_or_default())
    }

    /// The worst effect of its conditions.
    pub fn worst(&self) -> Option<&'static str> {
        let has =
            |effect: &&str| self.conditions.iter().any(|condition| condition.effect == *effect);
        ["data-loss", "inaccessible", "degraded"].into_iter().find(has)
    }

    /// Its goal in words, if it has one.
    pub fn goal_text(&self) -> Option<String> {
        let Goal { replicas, moves_to_class } = self.goal?;
        let class = moves_to_class.then(|| "all on its class of disks".to_owned());
        joined(replicas.map(|count| format!("replicas: {count}")).into_iter().chain(class))
    }

    /// The lines of `volume show`.
    pub fn fields(&self) -> impl Iterator<Item = (&'static str, String)> {
        let fields = [
            ("Claim", self.claim.clone()),
            (
                "Attributes",
                joined(self.attributes.iter().map(|(name, setting)| format!("{name}={setting}"))),
            ),
            ("Limits", self.limits().map(|limits| format!("{limits} for each host"))),
            ("Goal", self.goal_text().map(|goal| goal + " (`ballastctl plan`)")),
            (
                "Trash",
                self.in_trash.then(|| "`ballastctl trash restore` brings it back".to_owned()),
            ),
        ];
        let troubles = self
            .conditions
            .iter()
            .map(|condition| ("Condition", format!("{}: {}", condition.effect, condition.message)));
        fields.into_iter().filter_map(|(name, text)| Some((name, text?))).chain(troubles)
    }
}
