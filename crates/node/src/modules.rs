//! Builds the modules of a shard from the bottom up. Only [`crate::node`] and [`crate::server`] see
//! all.

use std::rc::Rc;

use ballast_block::{Level, ShardId};
use ballast_env::Env;
use ballast_raft_store::pool::Pool;

use crate::admin::Admin;
use crate::cluster_group::{ClusterCopy, ClusterGroup, ClusterMember, Members};
use crate::config::NodeConfig;
use crate::context::{ShardContext, cluster_member, marks_of, member_on};
use crate::error::StartNodeError;
use crate::groups::Groups;
use crate::hosts::Hosts;
use crate::peers::admission::Admission;
use crate::peers::identity::Identity;
use crate::peers::links::Links;
use crate::peers::transfers::Transfers;
use crate::repair::Repair;
use crate::shards::{PoolLevels, ShardChannels, ShardRole};
use crate::space::Space;

/// The modules of one shard, from the top down.
pub(crate) struct Modules {
    pub(crate) admin: Rc<Admin>,
    pub(crate) hosts: Rc<Hosts>,
    pub(crate) repair: Rc<Repair>,
    pub(crate) groups: Rc<Groups>,
    pub(crate) space: Rc<Space>,
    pub(crate) cluster: Rc<ClusterGroup>,
    pub(crate) admission: Rc<Admission>,
    pub(crate) links: Rc<Links>,
    pub(crate) context: ShardContext,
}

impl Modules {
    /// Starts shard 0's member of the cluster group, or waits for it on another shard. Starts no
    /// other task.
    pub(crate) async fn build(
        context: ShardContext,
        channels: &Rc<ShardChannels>,
        role: &ShardRole,
        levels: &PoolLevels,
    ) -> Result<Self, StartNodeError> {
        let ShardContext { env, config, pool, shard, buffers, .. } = &context;
        let identity = identity_of(env, config, pool, *shard)?;
        let links = Links::new(env.clone(), identity, buffers.clone(), channels.clone());
        let admission = Admission::new(links.clone());
        let transfers = Rc::<Transfers>::default();
        let cluster = Rc::new(match role {
            ShardRole::First { .. } => {
                let replica = cluster_member(pool).expect("found when the identity was made");
                ClusterGroup::Member(
                    ClusterMember::start(&context, &links, &transfers, replica).await?,
                )
            }
            ShardRole::Further { copy, proposals } => {
                let members = Members::of(config);
                let copy =
                    ClusterCopy::open(env.clone(), members, copy.clone(), proposals.clone()).await;
                ClusterGroup::Copy(copy.ok_or(StartNodeError::FirstShardEnded(*shard))?)
            }
        });
        let space = Space::new(&context, &links);
        let groups = Groups::new(&context, &links, &transfers, &cluster, &space);
        let repair = Repair::new(&context, &links, &transfers, &cluster, &groups);
        let hosts = Hosts::new(&context, channels, &links, &cluster, &groups);
        let admin =
            Admin::new(&context, levels, &links, &cluster, &space, &groups, &repair, &hosts);
        Ok(Self { admin, hosts, repair, groups, space, cluster, admission, links, context })
    }
}

fn identity_of(
    env: &Env,
    config: &NodeConfig,
    pool: &Pool,
    shard: ShardId,
) -> Result<Identity, StartNodeError> {
    Ok(Identity {
        cluster: config.cluster,
        node: config.node,
        shard,
        pool: pool.id(),
        boot: pool.boot_counter(),
        incarnation: env.random_u64() | 1,
        marks: marks_of(pool),
        member: member_on(config, pool, shard)?.map(|member| member.id()),
        known: Level::NEWEST,
        level: Level::FIRST,
    })
}
