//! Reads the layouts of maps from an object file's BTF (linux/btf.h). `aya-obj` parses it too, but
//! keeps the members of structs private.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::ops::Range;

use aya_obj::btf::BtfKind;
use aya_obj::{Map, Object};

use crate::bpf::object::File;

/// The bytes of each field of a C type, by a path such as `.slots[1].bytes`. The empty path is the
/// whole type.
#[derive(Debug, Default, PartialEq)]
pub struct Layout(BTreeMap<String, Range<usize>>);

impl Layout {
    pub fn size(&self) -> usize {
        self.0[""].len()
    }

    /// Builds a value like a designated initializer in C: the other fields are zero.
    #[track_caller]
    pub fn pack(&self, fields: &[(&str, &[u8])]) -> Vec<u8> {
        let mut bytes = vec![0; self.size()];
        for (path, value) in fields {
            let range = self.0.get(*path).expect(path).clone();
            assert_eq!(range.len(), value.len(), "the size of {path}");
            bytes[range].copy_from_slice(value);
        }
        bytes
    }
}

/// Returns the layouts of key and value, by the name of the map.
pub fn maps(file: &File) -> BTreeMap<String, [Layout; 2]> {
    let object = Object::parse(&file.0).unwrap();
    let types = Types::parse(&object.btf.unwrap().to_bytes());
    let mut maps = BTreeMap::new();
    for (name, map) in object.maps {
        let Map::Btf(map) = map else {
            panic!("the map {name} has no BTF");
        };
        let layouts = [map.def.btf_key_type_id, map.def.btf_value_type_id].map(|id| {
            let mut layout = Layout::default();
            types.add_field(id, String::new(), 0, &mut layout);
            layout
        });
        maps.insert(name, layouts);
    }
    maps
}

/// `struct btf_type`, and the words that follow it.
struct Type {
    kind: BtfKind,
    size_or_type: u32,
    details: Vec<u32>,
}

struct Types {
    /// The first type has the id 1.
    types: Vec<Type>,
    strings: Vec<u8>,
}

impl Types {
    fn parse(btf: &[u8]) -> Self {
        let header = words(&btf[..24]);
        let body = &btf[header[1] as usize..];
        let section = |start: u32, len: u32| &body[start as usize..][..len as usize];
        let mut rest = &words(section(header[2], header[3]))[..];
        let mut types = Vec::new();
        while let [_name, info, size_or_type, following @ ..] = rest {
            let kind = BtfKind::try_from(info >> 24 & 0x1f).unwrap();
            let members = (info & 0xffff) as usize;
            let len = match kind {
                BtfKind::Int | BtfKind::Var | BtfKind::DeclTag => 1,
                BtfKind::Array => 3,
                BtfKind::Enum | BtfKind::FuncProto => 2 * members,
                BtfKind::Struct | BtfKind::Union | BtfKind::DataSec | BtfKind::Enum64 => {
                    3 * members
                }
                _ => 0,
            };
            types.push(Type {
                kind,
                size_or_type: *size_or_type,
                details: following[..len].to_vec(),
            });
            rest = &following[len..];
        }
        let strings = section(header[4], header[5]).to_vec();
        Self { types, strings }
    }

    /// Adds a field of the type `id` and all its parts to `layout`. Returns where the field ends.
    fn add_field(&self, id: u32, path: String, start: usize, layout: &mut Layout) -> usize {
        let field = &self.types[id as usize - 1];
        let end = match field.kind {
            BtfKind::Typedef => return self.add_field(field.size_or_type, path, start, layout),
            BtfKind::Int => start + field.size_or_type as usize,
            BtfKind::Array => {
                let [element, _index_type, len] = field.details[..].try_into().unwrap();
                (0..len).fold(start, |next, i| {
                    self.add_field(element, format!("{path}[{i}]"), next, layout)
                })
            }
            BtfKind::Struct | BtfKind::Union => {
                for &[name, member, bits] in field.details.as_chunks().0 {
                    let name = CStr::from_bytes_until_nul(&self.strings[name as usize..]).unwrap();
                    let path = format!("{path}.{}", name.to_string_lossy());
                    // The highest byte is the width of a bit field.
                    let offset = (bits & 0xff_ffff) as usize / 8;
                    self.add_field(member, path, start + offset, layout);
                }
                start + field.size_or_type as usize
            }
            other => panic!("{path} has the unsupported kind {other}"),
        };
        layout.0.insert(path, start..end);
        end
    }
}

fn words(bytes: &[u8]) -> Vec<u32> {
    let words = bytes.as_chunks().0.iter();
    words.copied().map(u32::from_ne_bytes).collect()
}
