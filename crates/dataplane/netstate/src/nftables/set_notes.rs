//! User data of sets: what `nft` needs to list a set in a form that it can load again.
//!
//! Each note is a type, a length and a value. The numbers are those of libnftnl's `udata.h` and nft's `expression.h`.

use crate::row::nft::{Set, Type};

const KEY_BYTE_ORDER: u8 = 0;
const KEY_TYPEOF: u8 = 3;
const DATA_TYPEOF: u8 = 4;

pub fn notes(set: &Set) -> Vec<u8> {
    const HOST: u32 = 1;
    const BIG_ENDIAN: u32 = 2;
    match (&set.key[..], set.data.as_deref()) {
        ([Type::Mark | Type::Ifname], _) => number(KEY_BYTE_ORDER, HOST),
        ([_], _) => number(KEY_BYTE_ORDER, BIG_ENDIAN),
        // The key of `Statement::DnatBalanced`. Only `typeof` can name the type of its number.
        ([Type::Protocol, Type::Port, Type::Mark], Some([address, Type::Port])) => {
            let l4proto = expression(9, &[16]);
            let dport = || expression(7, &[11, 2]);
            let numgen_random = expression(23, &[1, 2, 0]);
            let daddr = expression(
                7,
                if *address == Type::Ipv4 {
                    &[12, 12]
                } else {
                    &[13, 9]
                },
            );
            let key = concatenation(&[l4proto, dport(), numgen_random]);
            let data = concatenation(&[daddr, dport()]);
            [note(KEY_TYPEOF, &key), note(DATA_TYPEOF, &data)].concat()
        }
        _ => Vec::new(),
    }
}

fn note(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}

fn number(kind: u8, value: u32) -> Vec<u8> {
    note(kind, &value.to_ne_bytes())
}

fn expression(kind: u32, arguments: &[u32]) -> Vec<u8> {
    let arguments: Vec<u8> = (0..)
        .zip(arguments)
        .flat_map(|(i, n)| number(i, *n))
        .collect();
    [number(0, kind), note(1, &arguments)].concat()
}

fn concatenation(parts: &[Vec<u8>]) -> Vec<u8> {
    let parts: Vec<u8> = (0..)
        .zip(parts)
        .flat_map(|(i, part)| note(i, part))
        .collect();
    [number(0, 13), note(1, &parts)].concat()
}
