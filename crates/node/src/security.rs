//! Who may connect to this process, and who is connected. All its shards and listeners share it.
//!
//! Joins what the node's file says with the cluster's rules, which shard 0 copies here. Never
//! decides what a caller may do once it is in: `crate::hosts` and the handlers of the API do.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use ballast_block::show::show_seconds;
use ballast_block::{Epoch, GroupId, VolumeId};
use ballast_cluster::health::{DatesV1, PlainV1, SecurityV1};
use ballast_cluster::security::{Distrust, Rules, Traffic};
use ballast_cluster::{ClusterState, Lease, LeaseOwner};
use ballast_env::network::Address;
use ballast_env::{AnyStream, Env};
use ballast_secure::{
    AUDIT, Authority, CertificateError, Certificates, Certified, Fingerprint, Grant, Identity,
    Profile, Role, Secured, TlsError,
};
use futures_util::task::AtomicWaker;
use ipnet::IpNet;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};

/// How long a connection or a call may outlast its certificate, whose dates are whole seconds.
pub const DATES_CHECKED_EVERY: Duration = Duration::from_secs(1);

/// Addresses and identities of each kind that a node names in its report: enough to begin with.
const REPORTED_CALLERS_MAX: usize = 8;

/// The table `[tls]` of a node's file.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    pub certificates: Arc<Certificates>,
    /// Whether all traffic must have TLS, whatever the cluster's rules allow.
    pub require: bool,
    /// Where hosts may connect from without TLS all the same.
    pub plain_hosts: Vec<IpNet>,
    /// Whether an NVMe host may prove itself by its lease's secret where TLS is required.
    pub takes_secrets: bool,
}

/// What a node with `tls.ca` needs to enrol other machines.
pub struct Signer {
    pub authority: Authority,
    /// The files of the key `nvme` by their names, which new nodes get if hosts may use secrets.
    pub nvme_keys: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A process of this machine that may open one of the node's Unix sockets.
    Local,
    /// Anybody, from this address.
    Plain(Option<IpAddr>),
    Certified(Certified),
    /// An NVMe host without TLS that has its lease's secret.
    Authenticated(Identity),
}

impl Caller {
    /// The other end of `stream`, which a listener has described as `from`: by its IP address and
    /// port, or as `unix:PATH`. Any other text counts as a stranger's.
    pub fn of<S>(stream: &Secured<S>, from: &str) -> Self {
        match stream.peer() {
            Some(certified) => Self::Certified(certified.clone()),
            None if from.starts_with("unix:") => Self::Local,
            None => Self::Plain(
                from.parse().ok().map(|address: SocketAddr| address.ip().to_canonical()),
            ),
        }
    }

    /// Its role. Whoever is let in without a certificate is an administrator.
    pub fn role(&self) -> Role {
        self.identity().map_or(Role::Admin, Identity::role)
    }

    pub fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Certified(certified) => Some(&certified.identity),
            Self::Authenticated(identity) => Some(identity),
            Self::Local | Self::Plain(_) => None,
        }
    }

    pub fn host(&self) -> Option<&str> {
        self.identity().filter(|identity| identity.role() == Role::Host).map(Identity::name)
    }

    /// Refuses a caller that claims to be the node `name`, and has another's certificate.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), Denial> {
        let other = self.identity().filter(|identity| identity.name() != name);
        other.map_or(Ok(()), |other| Err(Denial::OtherNode(other.clone(), name.to_owned())))
    }
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local => f.write_str("local"),
            Self::Plain(_) => f.write_str("not proven"),
            Self::Certified(certified) => certified.identity.fmt(f),
            Self::Authenticated(identity) => write!(f, "{identity} by its secret"),
        }
    }
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Denial {
    #[error(
        "the node requires TLS for {0}, but the connection does not use TLS: {remedy}",
        remedy = remedy(*.0))]
    TlsNeeded(Traffic),
    #[error(
        "the cluster requires TLS for {0}, but this node has no certificate. Restore [tls] in the \
         node's configuration, or set listen.local and run `ballastctl cluster tls allow {0}` on \
         the node as root"
    )]
    NoCertificate(Traffic),
    #[error("{0} is revoked. To restore access, see `ballastctl cluster readmit`")]
    Revoked(Identity),
    #[error(
        "the certificate of {0} was issued before that identity was revoked or removed. Issue a \
         new certificate"
    )]
    Void(Identity),
    #[error(
        "{0} was revoked, and only one other key was readmitted. Renew that key's certificate with \
         `ballastctl cluster issue --keep-key`, or see `ballastctl cluster readmit`"
    )]
    OtherKey(Identity),
    #[error(
        "the certificate of {0} is from the CA {1}, which the cluster has dropped. Get a \
         certificate from the present CA"
    )]
    CaDropped(Identity, Fingerprint),
    #[error("{0} is revoked. Create a new token")]
    TokenRevoked(Identity),
    #[error(
        "{0} expired {ago} ago by this node's clock. Create a new token",
        ago = show_seconds(*.1)
    )]
    TokenExpired(Identity, u64),
    #[error(
        "the certificate of {0} has expired ({ago} ago by this node's clock). Issue a new \
         certificate. Root on a storage node needs no certificate",
        ago = show_seconds(*.1)
    )]
    Expired(Identity, u64),
    #[error(
        "the certificate of {0} is not valid for another {time} by this node's clock. Correct the \
         clocks",
        time = show_seconds(*.1)
    )]
    Early(Identity, u64),
    #[error("{0} is not a storage node. Use a certificate with the role node")]
    NoNode(Identity),
    #[error(
        "the certificate belongs to {0}, but the node is {1}. Give each node its own certificate"
    )]
    OtherNode(Identity, String),
    #[error("{0} is not allowed to open volumes. Use a certificate with the role host or admin")]
    NoHost(Identity),
    #[error(
        "host/{0} may open only volumes that are leased to {0}. Use the export name that \
         `ballastctl volume attach` prints"
    )]
    NotLeased(String),
    #[error(
        "this node lacks the key `nvme`. Create the key with `ballastctl key new nvme`, and copy \
         the file to every node"
    )]
    NoNvmeKey,
}

fn remedy(traffic: Traffic) -> &'static str {
    match traffic {
        Traffic::Peers => {
            "give the connecting node a certificate and a [tls] table in its configuration"
        }
        Traffic::Admin => "pass --tls-dir, or run the command as root on a storage node",
        Traffic::Hosts => {
            "connect with a host certificate, or add the host's network to plain_hosts"
        }
    }
}

/// Refuses a certificate that is not between its dates at `now_ms`.
pub fn check_dates(certified: &Certified, now_ms: u64) -> Result<(), Denial> {
    let (now, identity) = (now_ms / 1000, || certified.identity.clone());
    match certified.is_valid_at(now) {
        true => Ok(()),
        false
            if now > certified.expires
                && let Some(grant) = Grant::of(&certified.identity) =>
        {
            Err(Denial::TokenExpired(grant.short_identity(), now - certified.expires))
        }
        false if now > certified.expires => {
            Err(Denial::Expired(identity(), now - certified.expires))
        }
        false => Err(Denial::Early(identity(), certified.issued - now)),
    }
}

/// As [`check_dates`], for the roles whose dates count.
fn check_expiry(caller: &Caller, now_ms: u64) -> Result<(), Denial> {
    match caller {
        Caller::Certified(certified) if certified.identity.role().expires() => {
            check_dates(certified, now_ms)
        }
        _ => Ok(()),
    }
}

/// Refuses a certificate that the cluster has withdrawn, by its CA, its identity or its key.
fn check_is_admitted(rules: &Rules, certified: &Certified) -> Result<(), Denial> {
    let Certified { identity, issuer, key, issued, is_renewable, .. } = certified;
    if rules.distrusts(&issuer.to_string(), Distrust::Dropped) {
        return Err(Denial::CaDropped(identity.clone(), *issuer));
    }
    if let Some(token) = Grant::of(identity).map(|grant| grant.short_identity())
        && rules.bars(&token.to_string())
    {
        return Err(Denial::TokenRevoked(token));
    }
    // A node's two certificates have one key, so they stand and fall together.
    let node = identity.node_of_admin().filter(|_| *is_renewable);
    for identity in [identity].into_iter().chain(&node) {
        let name = identity.to_string();
        let denial = match rules.admitted_keys.contains_key(&name) {
            _ if rules.admits(&name, &key.to_string(), *issued) => continue,
            true => Denial::OtherKey,
            false if rules.bars(&name) => Denial::Revoked,
            false => Denial::Void,
        };
        return Err(denial(identity.clone()));
    }
    Ok(())
}

/// Whether the lease may be one that this certificate has taken for a device of its own. It goes by
/// the time of the grant, so a clock that is wrong now does not matter.
fn has_mapped(certified: &Certified, lease: &Lease) -> bool {
    let is_own = match &lease.owner {
        LeaseOwner::Unknown => true,
        LeaseOwner::Nobody => false,
        LeaseOwner::Admin(identity) => *identity == certified.identity.to_string(),
    };
    is_own && lease.acquired_at_ms / 1000 <= certified.expires
}

/// A process's rules for callers. The default has no certificate.
#[derive(Default)]
pub struct Security {
    tls: Option<TlsConfig>,
    state: Mutex<State>,
    /// By [`Traffic`].
    refusals: [AtomicU64; 3],
}

#[derive(Default)]
struct State {
    rules: Rules,
    signer: Option<Arc<Signer>>,
    passes: BTreeMap<u64, Arc<Holder>>,
    last_pass: u64,
}

struct Holder {
    traffic: Traffic,
    caller: Caller,
    /// The lease under which it has opened a volume.
    lease: Option<(VolumeId, Epoch)>,
    /// Why the connection must end, once it must.
    denial: OnceLock<Denial>,
    waker: AtomicWaker,
    /// The volume that it writes to without a lease, and its address.
    unleased: OnceLock<(GroupId, String)>,
}

impl Holder {
    fn withdraw(&self, denial: Denial) {
        self.denial.get_or_init(|| denial);
        self.waker.wake();
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.tls.fmt(f)
    }
}

impl Security {
    pub fn new(tls: TlsConfig) -> Self {
        Self { tls: Some(tls), ..Self::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn certificates(&self) -> Option<&Certificates> {
        self.tls.as_ref().map(|tls| &*tls.certificates)
    }

    pub fn tls(&self) -> Option<&TlsConfig> {
        self.tls.as_ref()
    }

    pub fn signer(&self) -> Option<Arc<Signer>> {
        self.state().signer.clone()
    }

    pub fn set_signer(&self, signer: Option<Signer>) {
        self.state().signer = signer.map(Arc::new);
    }

    /// Takes the cluster's rules, and withdraws the passes of those whom they keep out.
    pub(crate) fn set_rules(&self, rules: &Rules) {
        let mut state = self.state();
        if state.rules == *rules {
            return;
        }
        state.rules = rules.clone();
        for holder in state.passes.values() {
            if let Err(denial) = self.judge(rules, holder.traffic, &holder.caller) {
                holder.withdraw(denial);
            }
        }
    }

    /// Withdraws the passes of the hosts that could not connect anew at `now_ms`, because of their
    /// certificates' dates.
    pub(crate) fn withdraw_outdated(&self, cluster: &ClusterState, now_ms: u64) {
        let is_outdated = |holder: &&Arc<Holder>| {
            holder.traffic == Traffic::Hosts && check_expiry(&holder.caller, now_ms).is_err()
        };
        let outdated = Vec::from_iter(self.state().passes.values().filter(is_outdated).cloned());
        for holder in outdated {
            let lease =
                holder.lease.and_then(|(id, epoch)| cluster.volume(id)?.lease_of_epoch(epoch));
            if let Err(denial) = self.check_export(&holder.caller, lease, now_ms) {
                holder.withdraw(denial);
            }
        }
    }

    pub(crate) fn requires(&self, traffic: Traffic) -> bool {
        self.is_required(&self.state().rules, traffic)
    }

    fn is_required(&self, rules: &Rules, traffic: Traffic) -> bool {
        match &self.tls {
            Some(tls) => tls.require || rules.required.contains(&traffic),
            // Only its peers could tell it that the rule has ended. Until then they refuse it.
            None => rules.required.contains(&traffic) && traffic != Traffic::Peers,
        }
    }

    fn is_excused(&self, traffic: Traffic, ip: Option<IpAddr>) -> bool {
        let mut networks = self.tls.iter().flat_map(|tls| &tls.plain_hosts);
        traffic == Traffic::Hosts
            && ip.is_some_and(|ip| networks.any(|network| network.contains(&ip)))
    }

    /// Whether the node's file lets NVMe hosts in by their secrets.
    pub fn takes_secrets(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.takes_secrets)
    }

    /// Whether an NVMe host gets in that way, and no other.
    pub(crate) fn takes_secret_of(&self, caller: &Caller) -> bool {
        let Caller::Plain(ip) = caller else { return false };
        self.takes_secrets()
            && self.requires(Traffic::Hosts)
            && !self.is_excused(Traffic::Hosts, *ip)
    }

    fn judge(&self, rules: &Rules, traffic: Traffic, caller: &Caller) -> Result<(), Denial> {
        let identity = match caller {
            Caller::Certified(certified) => &certified.identity,
            Caller::Authenticated(identity) => identity,
            Caller::Plain(ip)
                if self.is_required(rules, traffic) && !self.is_excused(traffic, *ip) =>
            {
                let denial =
                    if self.tls.is_some() { Denial::TlsNeeded } else { Denial::NoCertificate };
                return Err(denial(traffic));
            }
            Caller::Plain(_) | Caller::Local => return Ok(()),
        };
        match (traffic, identity.role()) {
            (Traffic::Peers, Role::Node) | (Traffic::Hosts, Role::Host | Role::Admin) => {}
            (Traffic::Admin, _) => {}
            (Traffic::Peers, _) => return Err(Denial::NoNode(identity.clone())),
            (Traffic::Hosts, _) => return Err(Denial::NoHost(identity.clone())),
        }
        match caller {
            Caller::Certified(certified) => check_is_admitted(rules, certified),
            // A secret has neither a date nor a key. It ends with its lease.
            _ if rules.bars(&identity.to_string()) => Err(Denial::Revoked(identity.clone())),
            _ => Ok(()),
        }
    }

    /// Whether a caller may have that traffic with this node. Pass a denial to
    /// [`Self::note_refusal`].
    pub fn check(&self, traffic: Traffic, caller: &Caller, now_ms: u64) -> Result<(), Denial> {
        self.judge(&self.state().rules, traffic, caller)?;
        check_expiry(caller, now_ms)
    }

    /// Whether a caller may open an export under `lease`, if it names one that is known. A device
    /// that an administrator has mapped outlasts that certificate, which opens nothing else then.
    pub(crate) fn check_export(
        &self,
        caller: &Caller,
        lease: Option<&Lease>,
        now_ms: u64,
    ) -> Result<(), Denial> {
        match (self.check(Traffic::Hosts, caller, now_ms), caller, lease) {
            (
                Err(Denial::Expired(..) | Denial::Early(..)),
                Caller::Certified(certified),
                Some(lease),
            ) if has_mapped(certified, lease) => Ok(()),
            (checked, ..) => checked,
        }
    }

    /// Records a connection for as long as the result is kept.
    pub fn pass(self: &Arc<Self>, traffic: Traffic, caller: Caller) -> Pass {
        self.pass_under_lease(traffic, caller, None)
    }

    /// The same, with the volume and epoch of a host's lease if it has one.
    pub(crate) fn pass_under_lease(
        self: &Arc<Self>,
        traffic: Traffic,
        caller: Caller,
        lease: Option<(VolumeId, Epoch)>,
    ) -> Pass {
        let mut state = self.state();
        // The rules may have changed since the caller was checked.
        let denial = self.judge(&state.rules, traffic, &caller).err();
        let denial = denial.map_or_else(OnceLock::new, OnceLock::from);
        let (waker, unleased) = (AtomicWaker::new(), OnceLock::new());
        let holder = Arc::new(Holder { traffic, caller, lease, denial, waker, unleased });
        state.last_pass += 1;
        let number = state.last_pass;
        state.passes.insert(number, holder.clone());
        Pass { security: self.clone(), number, holder }
    }

    /// The address of a connection that writes to a volume without a lease.
    pub(crate) fn unleased_writer(&self, group_id: GroupId) -> Option<String> {
        let state = self.state();
        let mut all = state.passes.values().filter_map(|holder| holder.unleased.get());
        all.rfind(|(of, _)| *of == group_id).map(|(_, from)| from.clone())
    }

    /// Begins TLS on a new connection to the peer at `address`, if this node has a certificate.
    /// While plain text is allowed, a node without TLS is called again without it. One that is not
    /// trusted never is.
    pub(crate) async fn secure_peer(
        &self,
        env: &Env,
        address: &Address,
        socket: AnyStream,
    ) -> io::Result<Secured<AnyStream>> {
        let mut stream = Secured::new(socket);
        let Some(own) = self.certificates() else { return Ok(stream) };
        let Err(error) = stream.connect(own, Profile::General).await else { return Ok(stream) };
        if TlsError::within(&error) != Some(&TlsError::NotSpoken) || self.requires(Traffic::Peers) {
            return Err(error);
        }
        env.connect(address).await.map(Secured::new)
    }

    /// Begins TLS if a new client asks for it, and this node has a certificate.
    pub async fn accept_if_offered<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut Secured<S>,
        traffic: Traffic,
        from: &str,
    ) -> io::Result<()> {
        match self.tls.is_some() && stream.is_offered_tls().await? {
            true => self.accept(stream, traffic, from).await,
            false => Ok(()),
        }
    }

    /// The server's side of a handshake. The caller sets the deadline.
    ///
    /// # Errors
    /// The socket's, or a [`TlsError`], which is logged and counted.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut Secured<S>,
        traffic: Traffic,
        from: &str,
    ) -> io::Result<()> {
        let own = self.certificates().expect("TLS is offered only with a certificate");
        let profile = if traffic == Traffic::Hosts { Profile::Host } else { Profile::General };
        let shaken = stream.accept(own, profile).await;
        if let Some(why) = shaken.as_ref().err().and_then(TlsError::within) {
            self.note_refusal(traffic, from, &Caller::Plain(None), why);
        }
        shaken
    }

    /// Logs and counts that a caller was refused.
    pub fn note_refusal(
        &self,
        traffic: Traffic,
        from: &str,
        caller: &Caller,
        why: &dyn fmt::Display,
    ) {
        self.refusals[traffic as usize].fetch_add(1, Ordering::Relaxed);
        // Quoted, because it may repeat what the caller has sent.
        let why = why.to_string();
        tracing::warn!(target: AUDIT, %traffic, from, caller = caller.to_string(), why, "refused");
    }

    pub fn refusals(&self, traffic: Traffic) -> u64 {
        self.refusals[traffic as usize].load(Ordering::Relaxed)
    }

    /// What administrators are told at `now_ms`. The time grows with the connections.
    pub fn report(&self, now_ms: u64) -> SecurityV1 {
        let dates = |certified: &Certified| DatesV1 {
            issued: certified.issued,
            expires: certified.expires,
        };
        let mut report = SecurityV1::default();
        if let Some(TlsConfig { certificates, require, plain_hosts, takes_secrets }) = &self.tls {
            report.takes_secrets = *takes_secrets;
            (report.certificate, report.requires) = (Some(dates(&certificates.own())), *require);
            match certificates.problem() {
                Some(CertificateError::NotBegun(second)) => report.next_begins = Some(second),
                problem => report.problem = problem.map_or_default(|problem| problem.to_string()),
            }
            report.trusted = certificates.trusted().iter().map(ToString::to_string).collect();
            report.issuer = certificates.own().issuer.to_string();
            let signer = self.signer().map(|signer| signer.authority.fingerprint());
            report.signer = signer.map_or_default(|ca| ca.to_string());
            report.plain_hosts = plain_hosts.iter().map(IpNet::to_string).collect();
        }
        let state = self.state();
        let own = self.certificates().map(Certificates::own);
        let mut due = Vec::from_iter(&own);
        for Holder { traffic, caller, .. } in state.passes.values().map(Arc::as_ref) {
            match caller {
                Caller::Plain(ip)
                    if !self.is_required(&state.rules, *traffic)
                        && !self.is_excused(*traffic, *ip) =>
                {
                    note_plain(report.plain.entry(traffic.to_string()).or_default(), *ip);
                }
                // A link outlives renewals, and each node reports its own.
                Caller::Certified(certified)
                    if *traffic == Traffic::Admin && caller.role() != Role::Token =>
                {
                    due.push(certified)
                }
                _ => {}
            }
        }
        let due = due.into_iter().filter(|certified| certified.is_due_at(now_ms / 1000));
        report.due.extend(
            due.take(REPORTED_CALLERS_MAX)
                .map(|certified| (certified.identity.to_string(), certified.expires)),
        );
        report
    }
}

fn note_plain(plain: &mut PlainV1, ip: Option<IpAddr>) {
    plain.connections += 1;
    let new = ip.filter(|_| plain.from.len() < REPORTED_CALLERS_MAX).map(|ip| ip.to_string());
    plain.from.extend(new.filter(|ip| !plain.from.contains(ip)));
}

/// The record of an open connection. It ends when this is dropped.
pub struct Pass {
    security: Arc<Security>,
    number: u64,
    holder: Arc<Holder>,
}

impl Pass {
    /// Notes that it writes to a volume without a lease, so that a refusal can name it.
    pub(crate) fn note_unleased_writer(&self, group_id: GroupId, from: &str) {
        self.holder.unleased.get_or_init(|| (group_id, from.to_owned()));
    }

    /// Ready once the cluster's rules or a date keep the caller out: the connection must then end.
    pub(crate) fn poll_withdrawn(&self, context: &Context<'_>) -> Poll<io::Error> {
        self.holder.waker.register(context.waker());
        match self.holder.denial.get() {
            Some(denial) => {
                Poll::Ready(io::Error::other(format!("access was withdrawn: {denial}")))
            }
            None => Poll::Pending,
        }
    }

    pub(crate) async fn withdrawn(&self) -> io::Error {
        poll_fn(|context| self.poll_withdrawn(context)).await
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.security.state().passes.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_withdrawn_pass_names_the_cause_that_applies() {
        let security = Arc::new(Security::default());
        let context = Context::from_waker(Waker::noop());
        let earlier = security.pass(Traffic::Hosts, Caller::Plain(None));
        assert!(earlier.poll_withdrawn(&context).is_pending());

        security.set_rules(&Rules { required: [Traffic::Hosts].into(), ..Rules::default() });
        let later = security.pass(Traffic::Hosts, Caller::Plain(None));
        let expected = format!("access was withdrawn: {}", Denial::NoCertificate(Traffic::Hosts));
        for pass in [earlier, later] {
            let why = pass.poll_withdrawn(&context).map(|error| error.to_string());
            assert_eq!(why, Poll::Ready(expected.clone()));
        }
    }
}
