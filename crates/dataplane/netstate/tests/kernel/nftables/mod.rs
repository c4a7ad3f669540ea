//! nftables: what `nft` reads back, what packets meet, and what is left when others interfere.

mod changes;
mod every;
mod packets;
mod reading;
mod rows;
