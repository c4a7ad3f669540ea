//! Reads the fields of a request from the source of the API's types, so that a new field is tried too.

use std::collections::BTreeMap;
use std::path::Path;

use syn::{GenericArgument, Item, ItemStruct, PathArguments, Type};

const MODULES: [&str; 4] = ["container", "network", "swarm", "volume"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    List,
    Map,
    Text,
    /// With its largest value.
    Number(u64),
}

#[derive(Clone, Debug)]
pub enum Step {
    Field(String),
    /// The first entry of a list or map.
    Entry(Kind),
}

pub struct Field {
    pub path: Vec<Step>,
    pub kind: Kind,
}

impl Field {
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.path.iter().filter_map(|step| match step {
            Step::Field(name) => Some(name.as_str()),
            Step::Entry(_) => None,
        })
    }
}

/// By module and name.
type Structs = BTreeMap<(String, String), ItemStruct>;

/// Returns all lists, maps, texts and numbers in a type such as `container::CreateRequest`.
pub fn fields(root: &str) -> Vec<Field> {
    let mut found = Vec::new();
    let root = syn::parse_str(root).unwrap();
    walk(&read_structs(), "", &root, &[], &mut found);
    found
}

fn read_structs() -> Structs {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../support/engine-types/src");
    let mut structs = Structs::new();
    for module in MODULES {
        let files = match source.join(module).read_dir() {
            Ok(entries) => entries.map(|entry| entry.unwrap().path()).collect(),
            Err(_) => vec![source.join(module).with_extension("rs")],
        };
        for file in files {
            let text = std::fs::read_to_string(file).unwrap();
            for item in syn::parse_file(&text).unwrap().items {
                if let Item::Struct(item) = item {
                    structs.insert((module.into(), item.ident.to_string()), item);
                }
            }
        }
    }
    structs
}

fn walk(structs: &Structs, module: &str, of: &Type, path: &[Step], found: &mut Vec<Field>) {
    let Type::Path(of) = of else { return };
    let segments = &of.path.segments;
    let last = segments.last().unwrap();
    let name = last.ident.to_string();
    let inner = match &last.arguments {
        PathArguments::AngleBracketed(list) => match list.args.last() {
            Some(GenericArgument::Type(inner)) => inner.clone(),
            _ => return,
        },
        _ if name == "StrSlice" => syn::parse_quote!(String),
        _ => syn::parse_quote!(bool),
    };
    let kind = match name.as_str() {
        "Option" => return walk(structs, module, &inner, path, found),
        "Vec" | "StrSlice" => Kind::List,
        "BTreeMap" | "PortMap" | "PortSet" => Kind::Map,
        "String" | "Base64" | "Addr" | "Prefix" | "HardwareAddr" | "Nameserver" => Kind::Text,
        "u16" => Kind::Number(u16::MAX.into()),
        "u32" => Kind::Number(u32::MAX.into()),
        "i64" => Kind::Number(i64::MAX.unsigned_abs()),
        "u64" => Kind::Number(u64::MAX),
        "bool" | "f32" | "Empty" | "Value" => return,
        _ => {
            let first = segments[0].ident.to_string();
            let module = if segments.len() > 1 { &first } else { module };
            return walk_struct(structs, module, &name, path, found);
        }
    };
    found.push(Field {
        path: path.to_vec(),
        kind,
    });
    if matches!(kind, Kind::List | Kind::Map) {
        let path = [path, &[Step::Entry(kind)]].concat();
        walk(structs, module, &inner, &path, found);
    }
}

fn walk_struct(structs: &Structs, module: &str, name: &str, path: &[Step], found: &mut Vec<Field>) {
    let item = structs.get(&(module.into(), name.into()));
    let item = item.unwrap_or_else(|| panic!("{module}::{name} is no struct: give it a kind"));
    for field in &item.fields {
        let attributes = field
            .attrs
            .iter()
            .filter_map(|a| a.meta.require_list().ok());
        let attributes = String::from_iter(attributes.map(|list| list.tokens.to_string()));
        let mut path = path.to_vec();
        if !attributes.contains("flatten") {
            let renamed = attributes.split_once("rename = \"");
            let Some((name, _)) = renamed.and_then(|(_, rest)| rest.split_once('"')) else {
                continue;
            };
            path.push(Step::Field(name.into()));
        }
        walk(structs, module, &field.ty, &path, found);
    }
}
