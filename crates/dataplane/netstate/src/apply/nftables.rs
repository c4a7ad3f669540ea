//! Changes nftables, in one transaction per namespace.

use std::collections::BTreeSet;

use super::batch::Batch;
use crate::desired::Desired;
use crate::error::Error;
use crate::kernel::Kernel;
use crate::netlink::Nack;
use crate::netlink::wire::Msg;
use crate::nftables::messages;
use crate::nftables::plan::{self, Plan, Work};
use crate::nftables::read::{self, ObservedTable};
use crate::row::key::Key;
use crate::row::nft::Table;
use crate::row::{Ns, Row};

/// The row whose message the kernel refused, if there is one, and its answer.
type Refusal = (Option<Row>, Nack);

impl Batch<'_> {
    pub(super) fn change_nftables(&mut self, ns: &Ns, work: &mut Work) -> Result<(), Error> {
        if work.is_empty() {
            return Ok(());
        }
        match self.kernel.change_tables(ns, work, self.desired) {
            Ok(adopted) => {
                let changes = work.changes.drain(..);
                let done = changes.filter(|c| !adopted.contains(&c.key));
                self.outcome.done.extend(done);
                Ok(())
            }
            Err(error) => self.note(error),
        }
    }
}

impl Kernel {
    /// Changes the tables of a namespace in one transaction. Returns the keys of rows that existed already.
    ///
    /// If that fails because somebody else changed the tables, a second transaction deletes them and creates them again.
    fn change_tables(
        &mut self,
        ns: &Ns,
        work: &mut Work,
        desired: &Desired,
    ) -> Result<BTreeSet<Key>, Error> {
        let adding: BTreeSet<&Key> = work.changes.iter().map(|c| &c.key).collect();
        for table in work.tables() {
            if !self.nftables.contains(&table) {
                let seen = self.read_table(&table)?;
                self.nftables.load(&table, seen, desired, &adding);
            }
        }
        let plan = plan::plan(work, desired, &self.nftables, &self.mark)?;
        let adopted = match self.commit(ns, plan)? {
            Ok(adopted) => adopted,
            Err(_) => {
                work.rebuild = work.tables();
                let plan = plan::plan(work, desired, &self.nftables, &self.mark)?;
                match self.commit(ns, plan)? {
                    Ok(adopted) => adopted,
                    Err((row, nack)) => {
                        let table = work.tables().into_iter().next();
                        let row = row
                            .or(table.map(Row::NftTable))
                            .unwrap_or_else(|| Row::Netns(ns.clone()));
                        return Err(Error::refused("apply", &row, &nack));
                    }
                }
            }
        };
        for change in &work.changes {
            self.nftables.declare(&change.key);
        }
        Ok(adopted)
    }

    /// Sends a transaction. The outer error means that there is no socket, the inner one that the kernel refused it.
    fn commit(&mut self, ns: &Ns, plan: Plan) -> Result<Result<BTreeSet<Key>, Refusal>, Error> {
        let Plan {
            mut steps,
            adopted,
            new_rules,
        } = plan;
        if steps.is_empty() {
            return Ok(Ok(adopted));
        }
        let socket = self
            .namespaces
            .get(ns)?
            .netfilter()
            .map_err(|e| Error::new(format!("cannot open nftables in netns {ns}"), e))?;
        let messages: Vec<Msg> = messages::transaction(
            steps
                .iter_mut()
                .map(|s| std::mem::replace(&mut s.msg, Msg::new(0, 0, &[]))),
        );
        match socket.transact(&messages) {
            Ok(echoes) => {
                for step in &steps {
                    self.nftables.apply(&step.effect);
                }
                if self.nftables.add_echoed_rules(ns, &echoes) != new_rules {
                    // Some handles were lost. Read the tables again when they are needed next.
                    self.nftables.forget_ns(ns);
                }
                Ok(Ok(adopted))
            }
            Err((index, nack)) => {
                // The first message only begins the transaction.
                let row = index
                    .checked_sub(1)
                    .and_then(|i| steps.into_iter().nth(i))
                    .and_then(|step| step.row);
                Ok(Err((row, nack)))
            }
        }
    }

    pub fn read_table(&mut self, table: &Table) -> Result<Option<ObservedTable>, Error> {
        let failed = |e: std::io::Error| Error::new(format!("cannot read {table}"), e);
        let socket = self.namespaces.get(&table.ns)?;
        let socket = socket.netfilter().map_err(failed)?;
        read::table(socket, table).map_err(|nack| failed(nack.errno.into()))
    }
}
