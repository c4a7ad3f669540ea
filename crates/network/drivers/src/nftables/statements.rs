//! Short forms for the statements and keys of rules.

use std::net::IpAddr;

use ipnet::IpNet;
use netstate::nft::{Field, Statement, Value, Verdict};

pub const ACCEPT: Statement = Statement::Verdict(Verdict::Accept);
pub const DROP: Statement = Statement::Verdict(Verdict::Drop);
pub const RETURN: Statement = Statement::Verdict(Verdict::Return);

pub fn equals(field: Field, value: Value) -> Statement {
    Statement::Match {
        field,
        not: false,
        value,
    }
}

pub fn differs(field: Field, value: Value) -> Statement {
    Statement::Match {
        field,
        not: true,
        value,
    }
}

pub fn in_set(key: &[Field], set: &str) -> Statement {
    Statement::InSet {
        key: key.to_vec(),
        not: false,
        set: set.into(),
    }
}

pub fn not_in_set(key: &[Field], set: &str) -> Statement {
    Statement::InSet {
        key: key.to_vec(),
        not: true,
        set: set.into(),
    }
}

pub fn in_subnet(field: Field, subnet: IpNet) -> Statement {
    Statement::MatchPrefix {
        field,
        not: false,
        prefix: subnet,
    }
}

pub fn not_in_subnet(field: Field, subnet: IpNet) -> Statement {
    Statement::MatchPrefix {
        field,
        not: true,
        prefix: subnet,
    }
}

pub fn set_address(field: Field, to: IpAddr) -> Statement {
    let to = Value::Ip(to);
    Statement::Rewrite { field, to }
}

/// The data of a map entry that sends packets to `chain`.
pub fn goto(chain: &str) -> Vec<Value> {
    vec![Value::Verdict(Verdict::Goto(chain.into()))]
}

/// The key of a port in a set of protocols and ports.
pub fn port_key(protocol: &str, port: u16) -> Vec<Value> {
    vec![
        Value::Protocol(protocol_number(protocol)),
        Value::Port(port),
    ]
}

pub fn protocol_number(name: &str) -> u8 {
    const TCP: u8 = 6;
    const UDP: u8 = 17;
    const SCTP: u8 = 132;
    match name {
        "udp" => UDP,
        "sctp" => SCTP,
        _ => TCP,
    }
}
