//! Builds the modules of a shard from the bottom up. Only [`crate::node`], `server` and the
//! control plane see all.

use std::rc::Rc;
use std::sync::OnceLock;

use ballast_block::ShardId;
use ballast_env::Env;
use ballast_raft_store::pool::Pool;

use crate::admin::Admin;
use crate::cluster_group::{
    ClusterCopy, ClusterFoundingV1, ClusterGroup, ClusterMember, inquiries,
};
use crate::config::NodeConfig;
use crate::context::{ShardContext, cluster_member, marks_of, member_on};
use crate::error::StartNodeError;
use crate::groups::Groups;
use crate::hosts::Hosts;
use crate::peers::admission::Admission;
use crate::peers::identity::Identity;
use crate::peers::links::Links;
use crate::repair::Repair;
use crate::shards::{PoolLevels, ShardChannels, ShardRole};
use crate::space::Space;
use crate::upkeep::Upkeep;

pub struct Modules {
    pub upkeep: Rc<Upkeep>,
    pub admin: Rc<Admin>,
    pub hosts: Rc<Hosts>,
    pub repair: Rc<Repair>,
    pub groups: Rc<Groups>,
    pub(crate) space: Rc<Space>,
    pub cluster: Rc<ClusterGroup>,
    pub(crate) admission: Rc<Admission>,
    pub links: Rc<Links>,
    pub context: Rc<ShardContext>,
}

impl Modules {
    /// Starts shard 0's member of the cluster group, or waits for it on another shard. Starts no
    /// other task.
    pub(crate) async fn build(
        context: Rc<ShardContext>,
        channels: ShardChannels,
        role: &ShardRole,
        levels: &PoolLevels,
        creation: &OnceLock<u64>,
    ) -> Result<Self, StartNodeError> {
        let ShardContext { env, config, pool, shard, .. } = &*context;
        let is_stand_in = context.stands_in.is_some();
        let identity = Identity { is_stand_in, ..identity_of(env, config, pool, *shard)? };
        let links_of = |creation| Links::new(&context, Identity { creation, ..identity }, channels);
        let (links, cluster) = match role {
            ShardRole::First { .. } => {
                let replica =
                    cluster_member(pool.replicas()).expect("found when the identity was made");
                let founding = ClusterFoundingV1::of(&replica);
                let links = links_of(*creation.get_or_init(|| founding.creation));
                inquiries::check_sole_voter(&context, &links.identity(), &replica).await?;
                let member = ClusterMember::start(&context, &links, replica).await?;
                (links, ClusterGroup::Member(member))
            }
            ShardRole::Further { copy, proposals } => {
                let copy = ClusterCopy::open(&context, copy.clone(), proposals.clone());
                let copy = copy.await.ok_or(StartNodeError::FirstShardEnded(*shard))?;
                (links_of(*creation.get().expect("shard 0 has started")), ClusterGroup::Copy(copy))
            }
        };
        let (admission, cluster) = (Admission::new(links.clone()), Rc::new(cluster));
        let space = Space::new(&context, &links);
        let groups = Groups::new(&context, &links, &cluster, &space);
        let repair = Repair::new(&context, &groups);
        let hosts = Hosts::new(&context, &groups);
        let admin = Admin::new(&context, levels, &groups, &repair, &hosts);
        let upkeep = Upkeep::new(&context, &groups, &hosts, &admin);
        Ok(Self { upkeep, admin, hosts, repair, groups, space, cluster, admission, links, context })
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
        has_tls: config.security.certificates().is_some(),
        ..Identity::nobody()
    })
}
