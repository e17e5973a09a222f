//! The ConfigMap that says which CAs count, and so when a certificate must be renewed. No I/O.
//!
//! A new CA is trusted at once, and used ten minutes later, when every kubelet has shown it to its
//! pods. Until then nobody gives up a certificate that works.

use ballast_secure::{Authority, Files};

use crate::stored::{Texts, texts};

const BEGINNING: &str = "-----BEGIN CERTIFICATE-----";

/// Seconds from a new CA to its first use. A kubelet takes up to 90 to show a changed ConfigMap.
const SPREAD_SECONDS: u64 = 600;

/// CAs that are trusted at a time. A further one takes the place of the oldest.
const AUTHORITIES_MAX: usize = 8;

/// The ConfigMap's data.
#[derive(Debug, Default)]
pub struct Trust {
    /// The id that certificates must name.
    pub cluster: String,
    /// All CAs, as PEM, the oldest first.
    pub authorities: String,
    /// The one that certificates should be from. Empty while a new one spreads.
    issuer: String,
    /// The second at which the last one was added.
    since: u64,
}

/// What is to be done about a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The certificate is missing, or no peer accepts it.
    Unusable,
    /// The certificate works, and one from the new CA might not work yet.
    Waits,
    OtherIssuer,
    /// A third of its time is over.
    Old,
    Nothing,
}

impl Trust {
    /// From the text of each key, which is empty if it is missing.
    pub fn read(text: impl Fn(&str) -> String) -> Trust {
        Trust {
            cluster: text("cluster"),
            authorities: text("ca.pem"),
            issuer: text("issuer.pem"),
            since: text("since").parse().unwrap_or(0),
        }
    }

    pub fn data(&self) -> Texts {
        texts([
            ("cluster", &self.cluster),
            ("ca.pem", &self.authorities),
            ("issuer.pem", &self.issuer),
            ("since", &self.since.to_string()),
        ])
    }

    /// Takes note of the CA that signs at the second `now`.
    pub fn follow(&mut self, authority: &Authority, now: u64) {
        let newest = String::from_utf8_lossy(authority.certificate()).trim().to_owned() + "\n";
        self.cluster = authority.cluster().to_string();
        if self.authorities.is_empty() {
            (self.authorities, self.issuer) = (newest.clone(), newest);
        } else if !self.authorities.contains(&newest) {
            self.authorities += &newest;
            let kept = self.authorities.rmatch_indices(BEGINNING).nth(AUTHORITIES_MAX - 1);
            self.authorities.drain(..kept.map_or(0, |(at, _)| at));
            (self.issuer, self.since) = (String::new(), now);
        } else if now >= self.since.saturating_add(SPREAD_SECONDS) {
            self.issuer = newest;
        }
    }

    /// The same key and certificate with these CAs.
    pub fn applied_to(&self, files: &Files) -> Files {
        trusting(&self.authorities, files)
    }

    pub fn need(&self, files: Option<&Files>, now: u64) -> Need {
        let under = |authorities: &str| trusting(authorities, files?).certified().ok();
        match under(&self.authorities)
            .filter(|certified| certified.cluster.to_string() == self.cluster)
        {
            None => Need::Unusable,
            Some(_) if self.issuer.is_empty() => Need::Waits,
            Some(_) if under(&self.issuer).is_none() => Need::OtherIssuer,
            Some(own) if !own.is_valid_at(now) => Need::Old,
            Some(own) if now > own.issued + (own.expires - own.issued) / 3 => Need::Old,
            Some(_) => Need::Nothing,
        }
    }
}

fn trusting(authorities: &str, files: &Files) -> Files {
    let mut files = files.clone();
    files.trust = authorities.into();
    files
}

#[cfg(test)]
mod tests {
    use ballast_block::ClusterId;
    use ballast_secure::{Key, Order};

    use super::*;
    use crate::limits::LIFETIME;

    const NOW: u64 = 1 << 30;
    const DAY: u64 = 24 * 3600;

    fn authority(cluster: u8) -> (Authority, Files) {
        let (cluster, new) = (ClusterId::from_bytes([cluster; 16]), || Key::generate().unwrap());
        let authority = Authority::new(cluster, new(), NOW).unwrap();
        let identity = "node/a".parse().unwrap();
        let order = Order::new(identity, NOW, LIFETIME);
        let files = authority.issue(&order, &new()).unwrap();
        (authority, files)
    }

    #[test]
    fn a_certificate_is_renewed_after_ten_days_and_works_after_its_last() {
        let (mut trust, (authority, files)) = (Trust::default(), authority(1));
        trust.follow(&authority, NOW);
        let needs = [9, 11, 400].map(|days| trust.need(Some(&files), NOW + days * DAY));
        assert_eq!(needs, [Need::Nothing, Need::Old, Need::Old]);
        assert_eq!(trust.need(None, NOW), Need::Unusable);
        trust.follow(&authority.for_cluster(ClusterId::from_bytes([2; 16]), NOW).unwrap(), NOW);
        assert_eq!(trust.need(Some(&files), NOW), Need::Unusable);
    }

    #[test]
    fn a_new_ca_is_used_only_when_it_has_spread_and_old_ones_go_in_the_end() {
        let (mut trust, (old, first), (new, second)) =
            (Trust::default(), authority(1), authority(1));
        trust.follow(&old, NOW);
        for (after, needs) in [
            (0, [Need::Waits; 2]),
            (SPREAD_SECONDS - 1, [Need::Waits; 2]),
            (SPREAD_SECONDS, [Need::OtherIssuer, Need::Nothing]),
        ] {
            trust.follow(&new, NOW + after);
            trust = Trust::read(|key| trust.data()[key].clone());
            assert_eq!([&first, &second].map(|files| trust.need(Some(files), NOW + after)), needs);
        }
        (1..AUTHORITIES_MAX).for_each(|_| trust.follow(&authority(1).0, NOW));
        let needs = [&first, &second].map(|files| trust.need(Some(files), NOW));
        assert_eq!(needs, [Need::Unusable, Need::Waits]);
    }
}
