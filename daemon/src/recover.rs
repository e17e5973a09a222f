//! `ballastd recover`: recovers the cluster from the surviving disks.
//!
//! Owns the dialogue: prints the plan and the possible data loss first, and acts only if confirmed.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use ballast_block::ReplicaId;
use ballast_node::offline::recover::{self, Fate, Group, Plan};

use crate::cli::RecoverArguments;
use crate::error::DaemonError;
use crate::logging::{self, say};
use crate::shard::run_here;

/// Prints the recovery plan for this node, and carries it out if confirmed. After an error, either
/// nothing was written, or repeating the command resumes the recovery.
pub fn run(arguments: &RecoverArguments) -> Result<(), DaemonError> {
    let mut settings = crate::joining::load(&arguments.config, &arguments.overrides)?;
    crate::joining::identify(&mut settings);
    logging::start(&settings.file.log);
    let shards = &Vec::from_iter(settings.disks.into_iter().map(|disk| (disk.shard, disk.config)));
    let plan = run_here(async |env| recover::plan(&env, shards, &arguments.lost).await)??;
    if arguments.lost.is_empty() {
        say(
            "No --lost was given: this plan assumes that every disk that was not abandoned is still there.\n",
        );
    }
    say(tell(&plan).trim_end());
    warn_of_revoked(&plan);
    if !plan.does_something() {
        say(&format!(
            "\nNothing is left to be done on this node: start it, and the others that are left. If a volume or \
             the cluster has no leader then, name with --lost what never comes back.{}",
            new_disks(&plan)
        ));
        return Ok(());
    }
    let Some(reason) = arguments.reason.as_ref().filter(|_| arguments.yes) else {
        say(
            "\nNothing was written. To do this, give the same command with --reason TEXT --yes, and --left NAME \
             for each node that is left, on each of them, while all are stopped.",
        );
        return Ok(());
    };
    check_survivors(&plan, &arguments.left)?;
    tracing::warn!(reason, lost = ?arguments.lost, "recovering the cluster from a minority");
    run_here(async |env| recover::execute(&env, shards, &plan).await)??;
    say(&format!(
        "\nDone here. Do the same on each other node that is left, then start them.{}",
        new_disks(&plan)
    ));
    Ok(())
}

/// A node that was away while others joined would recover a cluster without them. Only the
/// administrator can tell that it has missed some.
fn check_survivors(plan: &Plan, named: &[String]) -> Result<(), DaemonError> {
    let Fate::Recovered(left) = &plan.groups[0].fate else { return Ok(()) };
    let known: BTreeSet<&String> =
        left.values().filter_map(|member| plan.nodes.get(&member.node)).collect();
    let problem = if named.is_empty() {
        "add --left NAME for every node that is left, the same on each of them".to_owned()
    } else if let Some(name) = named.iter().find(|name| !known.contains(name)) {
        format!(
            "this node knows no {name} among those that are left. If another one does, this node \
             was away when it joined: name this node with --lost there, and never start it again"
        )
    } else if let Some(name) = known.iter().find(|name| !named.contains(name)) {
        format!("name {name} with --left or with --lost")
    } else {
        return Ok(());
    };
    Err(DaemonError::Usage(format!("nothing was written: {problem}")))
}

fn warn_of_revoked(plan: &Plan) {
    let Fate::Recovered(left) = &plan.groups[0].fate else { return };
    for node in left.values().map(|member| member.node).filter(|node| plan.revoked.contains(node)) {
        say(&format!(
            "\nWARNING: {} is revoked, so the others refuse it. Name it with --lost, or start all without \
             [tls] and readmit it (docs/guide/security.md).",
            plan.nodes[&node]
        ));
    }
}

fn tell(plan: &Plan) -> String {
    let width = plan.groups.iter().map(|group| group.name.len()).max().unwrap_or(0).max(8);
    let mut text = format!("{:width$}  {:24}  WHAT HAPPENS\n", "GROUP", "LAST ENTRY HERE");
    for group in &plan.groups {
        let (term, index) = group.last;
        let last = format!("{index} of term {term}");
        let _ = writeln!(text, "{:width$}  {last:24}  {}", group.name, fate(plan, group));
    }
    text += &tell_of_absent(&plan.elsewhere, &plan.gone, width);
    for Group { name, .. } in plan.groups.iter().filter(|group| group.lacks_base) {
        let _ = writeln!(
            text,
            "\nThe clone {name} lacks its base on this node, in part or whole. Unless another node \
             that is left has it, what the clone inherited can't be read: save the rest first, \
             with `ballast-inspect export`."
        );
    }
    for (name, hosts) in &plan.leased {
        let hosts = hosts.join(", ");
        let _ =
            writeln!(text, "\nThe leases of {name} end: {hosts} must attach and mount it again.");
    }
    if plan.does_something() {
        text += "\nWhat is recovered goes back to its last entry here, or on another node that is left. What was \
                 written after that, and was answered by lost nodes alone, is missing: check file systems and \
                 databases as after a power loss.\nEvery lease of a recovered volume ends, because its host may have the \
                 missing writes in its cache.\nThe lost disks must never be started again: they would \
                 form the old cluster beside this one.\n";
    }
    if plan.does_something() && plan.level < ballast_block::Level::OLDEST {
        text += "The pools are migrated, so the earlier release can't open them afterwards.\n";
    }
    text
}

/// The rows of the volumes without a replica here. This node can't tell what is left of them: it
/// may have missed a move, and `recover` does not run on a node that has lost its first pool.
fn tell_of_absent(
    elsewhere: &[(String, Vec<String>)],
    gone: &[(String, String)],
    width: usize,
) -> String {
    let mut text = String::new();
    for (name, nodes) in elsewhere {
        let nodes = nodes.join(", ");
        let _ = writeln!(text, "{name:width$}  {:24}  is left on {nodes}: run this there", "-");
    }
    for (name, id) in gone {
        let _ = writeln!(text, "{name:width$}  {:24}  this node knows of no replica ({id})", "-");
    }
    if !text.is_empty() {
        text += "\nKeep the volumes that have no entry here: another node may have their last copy, even one on \
                 which this command can't run yet. Once the cluster runs, `ballastctl status` says what is left \
                 of each.\n";
    }
    text
}

fn fate(plan: &Plan, group: &Group) -> String {
    match &group.fate {
        Fate::HasMajority => "goes on by itself".to_owned(),
        Fate::Recovered(left) => {
            let names = left.values().filter_map(|member| plan.nodes.get(&member.node));
            let names: Vec<&str> = names.map(String::as_str).collect();
            let (left, voters) = (left.len(), group.voters);
            let base = if group.lacks_base { ", WITHOUT its base: see below" } else { "" };
            format!("recovered from {left} of {voters} replicas ({}){base}", names.join(", "))
        }
        Fate::Unfit(why) => {
            format!("stays as it is: {why}; read it out with `ballast-inspect export`")
        }
    }
}

/// How the nodes whose first pool is lost get new ones.
fn new_disks(plan: &Plan) -> String {
    let line = |(node, number): &(String, ReplicaId)| {
        format!(
            "\n{node} gets a new disk: `ballastd format --config FILE --replacement {}` (with --create SIZE, too, \
             where the pool is a file, and `--shard N` for each further pool), then start it. With `join` and `format = true`, only start it.",
            number.0
        )
    };
    plan.replacements.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_calls_no_volume_lost_that_another_node_may_have() {
        let elsewhere = [("db".to_owned(), vec!["node-d".to_owned()])];
        let gone = [("mail".to_owned(), "6f1c".to_owned())];
        for text in [tell_of_absent(&elsewhere, &[], 8), tell_of_absent(&[], &gone, 8)] {
            assert!(text.contains("Keep the volumes") && text.contains("ballastctl status"));
            assert!(!text.contains("delete") && !text.contains("LOST"), "{text}");
        }
        assert_eq!(tell_of_absent(&[], &[], 8), "");
    }
}
