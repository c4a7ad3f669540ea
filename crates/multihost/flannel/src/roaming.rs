//! Follows this host's address after the start.
//!
//! The host stays on the interface that it began with, and takes a new address there. It returns to
//! its first address as soon as that is back.

use std::time::Duration;

use netstate::{NetState, has_address};
use tokio::time::Instant;

use crate::error::Error;
use crate::interfaces::{InterfaceRules, Interfaces};
use crate::rows::{PublicAddresses, Site};
use crate::underlay::Underlay;

/// How long an interface that nobody has chosen may be unusable before another one stands in.
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Roaming {
    home: Underlay,
    last_usable: Instant,
}

impl Roaming {
    pub fn new(home: Underlay) -> Self {
        Self {
            home,
            last_usable: Instant::now(),
        }
    }

    /// Returns where the data path has to move, if anywhere. Fails while no address is usable.
    pub async fn check(
        &mut self,
        kernel: &NetState,
        site: &Site,
        rules: &InterfaceRules,
        public: PublicAddresses,
    ) -> Result<Option<Underlay>, Error> {
        let current = &site.local.underlay;
        let given = public.given();
        // The interface with `--public-ip` may come later than the agent.
        let has_arrived = !rules.is_chosen()
            && given.first().is_some_and(|ip| {
                self.home
                    .address(ip.is_ipv6())
                    .is_some_and(|own| own != *ip)
                    && has_address(*ip)
            });
        if has_arrived || given != site.local.public.given() {
            self.home = Interfaces::read(&site.config)?.choose(rules, public)?;
            return Ok(Some(self.home.clone()));
        }
        let stay = (public != site.local.public).then(|| current.clone());
        let works = is_usable(kernel, current).await?;
        if works {
            self.last_usable = Instant::now();
            let first = self.home.sources();
            let may_return = first != current.sources() && first.into_iter().all(has_address);
            if current.link == self.home.link && !may_return {
                return Ok(stay);
            }
        }
        if let Some(found) = Interfaces::read(&site.config)?.successor(&self.home, rules, public)
            && is_usable(kernel, &found).await?
        {
            self.home.link.clone_from(&found.link);
            return Ok((found != *current).then_some(found).or(stay));
        }
        if works {
            return Ok(stay);
        }
        if !rules.is_chosen() && given.is_empty() && self.last_usable.elapsed() > PATIENCE {
            let found = Interfaces::read(&site.config)?.choose(rules, public)?;
            if found.link != self.home.link && is_usable(kernel, &found).await? {
                return Ok(Some(found));
            }
        }
        Err(Error::InterfaceGone(current.link.clone()))
    }
}

async fn is_usable(kernel: &NetState, underlay: &Underlay) -> Result<bool, Error> {
    let link = kernel.link(&underlay.link).await?;
    let is_up = link.is_some_and(|link| link.has_carrier && link.index == underlay.index);
    Ok(is_up && underlay.sources().into_iter().all(has_address))
}
