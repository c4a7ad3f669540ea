//! Tables that end with their process (`flags owner`). Nobody else can change them, so they need no repair.

use std::io;

use super::messages;
use crate::netlink::{Protocol, Socket};
use crate::row::Row;
use crate::row::nft::Table;

const TABLE_FLAGS: u16 = 2;
const OWNER: u32 = 2;

/// The table is deleted when this is dropped.
pub struct OwnedTable(Option<(Table, Socket)>);

impl Drop for OwnedTable {
    fn drop(&mut self) {
        // Closing the socket deletes the table too, but waits about 15 ms until the kernel has freed it.
        if let Some((table, mut socket)) = self.0.take()
            && socket
                .transact(&messages::transaction([messages::delete_table(&table)]))
                .is_ok()
        {
            let _ = std::thread::Builder::new().spawn(move || drop(socket));
        }
    }
}

impl OwnedTable {
    /// Adds a table with its chains and rules, in this order, to the calling thread's namespace.
    pub fn add(rows: &[Row]) -> io::Result<Self> {
        let Some(Row::NftTable(table)) = rows.first() else {
            return Err(io::Error::other("the rows must begin with their table"));
        };
        let message = |row: &Row| match row {
            Row::NftTable(table) => {
                let mut message = messages::add_table(table);
                message.be32(TABLE_FLAGS, OWNER);
                Ok(message)
            }
            Row::NftChain(chain) => Ok(messages::add_chain(chain)),
            Row::NftRule(rule) => messages::add_rule(rule, None, &rule.table.name, |_| None),
            other => Err(format!("{other} cannot be part of an owned table")),
        };
        let steps: Result<Vec<_>, _> = rows.iter().map(message).collect();
        let transaction = messages::transaction(steps.map_err(io::Error::other)?);
        let mut socket = Socket::open(Protocol::Netfilter)?;
        socket
            .transact(&transaction)
            .map_err(|(_, nack)| nack.errno)?;
        Ok(Self(Some((table.clone(), socket))))
    }
}
