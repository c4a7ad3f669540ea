//! The step reply: a real echo request to the address.

use engine_types::{Error, Result};
use netstate::{KernelNetwork, Ns, run_in};

use crate::networks::{Destination, Route};
use crate::ping::{Neighbour, Outcome, ping};
use crate::probe::Traces;
use crate::report::Report;

/// `ends` begins with the sender's namespace.
pub(crate) async fn check_reply(
    report: &mut Report,
    kernel: &dyn KernelNetwork,
    route: &Route,
    ends: &[Ns],
) -> Result<()> {
    let address = route.address;
    let traces = Traces::of_ping(kernel, route, ends).await;
    let outcome = match run_in(kernel, &ends[0], move || ping(address)).await {
        Ok(outcome) => outcome,
        Err(error) => {
            report.problem("reply", error.to_string(), "restart the container");
            return Ok(());
        }
    };
    let neighbour = match outcome {
        Outcome::Answered(time) => {
            report.set_reached();
            let micros = time.as_micros();
            report.ok(
                "reply",
                format!("{address} answered an echo request in {micros} µs"),
            );
            return Ok(());
        }
        _ if traces.report_drop(report, &format!("an echo request to {address}")) => return Ok(()),
        Outcome::Failed(error) => {
            report.problem(
                "reply",
                format!("cannot send an echo request to {address}: {error}"),
                "check the routes and addresses in the container: see the step kernel",
            );
            return Ok(());
        }
        Outcome::Unanswered(_) if report.is_wrong("policy") => {
            report.skipped(
                "reply",
                format!("{address} does not answer an echo request, as the policy says"),
            );
            return Ok(());
        }
        Outcome::Unanswered(neighbour) => neighbour,
    };
    let text = match neighbour {
        Neighbour::Unanswered => format!("nobody answers ARP for {address}"),
        Neighbour::At(mac) => {
            format!("{address} has MAC address {mac}, but does not answer an echo request")
        }
        Neighbour::Unknown => format!("{address} does not answer an echo request"),
    };
    let (text, advice) = match &route.to {
        Destination::Remote(_) if report.is_anywhere => (
            text,
            "if the step tunnel is ok, run pontoon network explain on the other node".into(),
        ),
        Destination::Remote(peer) => {
            let host = peer.vtep;
            let outcome = run_in(kernel, &Ns::Host, move || ping(host)).await;
            match outcome.map_err(Error::system)? {
                Outcome::Answered(_) => (
                    format!("{text}; its host {host} does"),
                    "check that the tunnel's UDP port (4789 by default) is open between the hosts, and that each sends from the \
                     address that it advertises (see --vxlan-senders); if so, run pontoon network explain on the other host"
                        .into(),
                ),
                _ => (
                    format!("{text}; its host {host} does not answer either"),
                    "check that the host is up and that there is a route to it".into(),
                ),
            }
        }
        Destination::Outside | Destination::Gateway => (
            text,
            "check the routes and firewalls beyond the container's network: pontoon does not manage them".into(),
        ),
        Destination::Local(name) => (
            text,
            format!("check whether a process in {name} changed its network interface or filters packets"),
        ),
        Destination::Unknown => (text, "see the step endpoint".into()),
    };
    report.problem("reply", text, advice);
    Ok(())
}
