//! Neither the folders of `crates/` nor the modules of a crate import each other in circles, so that
//! each can be read on its own. A module counts with all modules below it, so two directories do not either.
//!
//! Reads the sources as text: `use` trees and paths that begin with `crate`, `super`, `self` or a child module. Re-exports
//! are followed to where an item is defined. Modules of tests are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::Value;

/// A module's path in its crate: `["network", "create"]`.
type Module = Vec<String>;
/// Modules or crates, each with those that it imports.
type Imports = BTreeMap<Module, BTreeSet<Module>>;

#[test]
fn modules_do_not_import_each_other_in_circles() {
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let entries = |dir: &Path| std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    let mut found = Vec::new();
    for path in entries(&crates).flat_map(|folder| entries(&folder).chain([folder])) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        for import in circular(&imports(&path.join("src"))) {
            found.push(format!("{name}: {import}"));
        }
    }
    found.sort();
    assert!(
        found.is_empty(),
        "these imports are part of a circle:\n{}",
        found.join("\n")
    );
}

#[test]
fn a_directory_counts_with_all_that_is_below_it() {
    let circular_in = |imports: &[(&str, &str)]| {
        let module = |path: &str| path.split("::").map(str::to_owned).collect();
        let imports = imports.iter().map(|(from, to)| (module(from), module(to)));
        circular(&imports.collect()).len()
    };
    // No two files import each other here.
    assert_eq!(circular_in(&[("a::x", "b::y"), ("b::z", "a::w::v")]), 2);
    assert_eq!(
        circular_in(&[("a::x", "b"), ("b", "c::y"), ("c::z", "a")]),
        3
    );
    assert_eq!(circular_in(&[("a", "a::x::y"), ("a::x::z", "a")]), 2);
    assert_eq!(
        circular_in(&[("a", "a::x"), ("a::x", "b::y"), ("a::z", "a"), ("a", "a")]),
        0
    );
}

/// The folders of `crates/`, lowest first. A crate may import those of its folder and of earlier ones.
const LAYERS: [&str; 13] = [
    "support",
    "dataplane",
    "network",
    "multihost",
    "engine",
    "swarm",
    "beside-docker",
    "engine-api",
    "migrate",
    "doctor",
    "install",
    "dev",
    "pontoon",
];

/// Our crates as paths below `crates/`, each with those that it imports outside of its tests.
fn crate_imports() -> Imports {
    let mut cargo = std::process::Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    let metadata: Value = serde_json::from_slice(&cargo.output().unwrap().stdout).unwrap();
    let crates = format!("{}/crates/", metadata["workspace_root"].as_str().unwrap());
    let place = |path: &Value| -> Option<Module> {
        let path = path
            .as_str()?
            .strip_prefix(&crates)?
            .trim_end_matches("/Cargo.toml");
        Some(path.split('/').map(str::to_owned).collect())
    };
    let mut found = Imports::new();
    for package in metadata["packages"].as_array().unwrap() {
        let dependencies = package["dependencies"].as_array().unwrap().iter();
        let imports = dependencies
            .filter(|d| d["kind"] != "dev")
            .filter_map(|d| place(&d["path"]));
        found.insert(place(&package["manifest_path"]).unwrap(), imports.collect());
    }
    found
}

#[test]
fn folders_import_only_lower_ones() {
    let layer = |place: &Module| {
        let found = LAYERS.iter().position(|layer| *layer == place[0]);
        found.unwrap_or_else(|| panic!("give crates/{} a place in LAYERS", place[0]))
    };
    for (importer, imports) in crate_imports() {
        for import in imports {
            assert!(
                layer(&import) <= layer(&importer),
                "{importer:?} imports {import:?}"
            );
            // These two stand side by side.
            assert_ne!([&importer[0], &import[0]], ["engine", "multihost"]);
        }
    }
}

#[test]
fn pure_crates_do_not_reach_the_dataplane() {
    let imports = crate_imports();
    for name in ["flows", "ipam", "peers", "policy"] {
        let pure = vec!["network".to_owned(), name.to_owned()];
        for import in reach(&imports, &pure) {
            assert_ne!(import[0], "dataplane", "{name} reaches {import:?}");
        }
    }
}

/// Returns the imports between the modules of a crate.
fn imports(src: &Path) -> BTreeSet<(Module, Module)> {
    let mut files = Vec::new();
    collect(src, &mut files);
    let mut modules: BTreeMap<Module, Source> = files
        .iter()
        .map(|file| (module_of(src, file), Source::read(file)))
        .collect();
    let mut for_tests = Vec::new();
    for (module, source) in &modules {
        for child in source.children_for_tests() {
            for_tests.push([&module[..], &[child.to_owned()]].concat());
        }
    }
    modules.retain(|module, _| !for_tests.iter().any(|test| module.starts_with(test)));
    let mut imports = BTreeSet::new();
    for (module, source) in &modules {
        for path in source.paths(module) {
            if let Some(target) = resolve(&modules, &path, 8) {
                imports.insert((module.clone(), target.clone()));
            }
        }
    }
    imports
}

/// Returns the two entries of one directory that an import connects: `a::b::c` and `a::d::e` become `a::b` and `a::d`.
/// A directory's own file counts as one of its entries.
fn siblings(from: &Module, to: &Module) -> (Module, Module) {
    let shared = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    let entry = |module: &Module| module.iter().take(shared + 1).cloned().collect();
    (entry(from), entry(to))
}

/// Returns the imports that are part of a circle between the entries of a directory.
fn circular(imports: &BTreeSet<(Module, Module)>) -> Vec<String> {
    let mut between_siblings = Imports::new();
    for (from, to) in imports {
        let (from, to) = siblings(from, to);
        between_siblings.entry(from).or_default().insert(to);
    }
    let mut found = Vec::new();
    for (from, to) in imports {
        let (importer, imported) = siblings(from, to);
        if importer != imported && reach(&between_siblings, &imported).contains(&importer) {
            let from = from.join("::");
            let to = to.join("::");
            found.push(format!("crate::{from} imports crate::{to}"));
        }
    }
    found
}

/// Everything that a module imports, directly or through others.
fn reach<'a>(imports: &'a Imports, from: &'a Module) -> BTreeSet<&'a Module> {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
    while let Some(module) = open.pop() {
        let imported = imports.get(module).into_iter().flatten();
        open.extend(imported.filter(|next| seen.insert(*next)));
    }
    seen
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        if name == "tests" || name.ends_with("_tests") || name == "fuzzing" {
            continue;
        }
        match path.is_dir() {
            true => collect(&path, files),
            false if path.extension().is_some_and(|e| e == "rs") => files.push(path),
            false => {}
        }
    }
}

fn module_of(src: &Path, file: &Path) -> Module {
    let relative = file.strip_prefix(src).unwrap().with_extension("");
    let mut module: Module = relative
        .iter()
        .map(|part| part.to_string_lossy().into_owned())
        .collect();
    if matches!(
        module.last().map(String::as_str),
        Some("mod" | "lib" | "main")
    ) {
        module.pop();
    }
    module
}

struct Source {
    tokens: Vec<String>,
}

impl Source {
    fn read(file: &Path) -> Self {
        let text = std::fs::read_to_string(file).unwrap();
        let code = text
            .lines()
            .take_while(|line| !line.ends_with("mod tests {"));
        let code: Vec<&str> = code
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        let (mut tokens, mut word) = (Vec::new(), String::new());
        for c in code.join("\n").chars() {
            match c.is_alphanumeric() || c == '_' {
                true => word.push(c),
                false => {
                    if !word.is_empty() {
                        tokens.push(std::mem::take(&mut word));
                    }
                    if !c.is_whitespace() {
                        tokens.push(c.to_string());
                    }
                }
            }
        }
        Self { tokens }
    }

    fn children(&self) -> BTreeSet<&str> {
        let declared = self
            .tokens
            .windows(3)
            .filter(|w| w[0] == "mod" && w[2] == ";");
        declared.map(|w| w[1].as_str()).collect()
    }

    /// The children that are declared with `#[cfg(test)] mod name;`.
    fn children_for_tests(&self) -> impl Iterator<Item = &str> {
        let declared = self.tokens.windows(8);
        let declared = declared.filter(|w| w[..6] == ["cfg", "(", "test", ")", "]", "mod"]);
        declared.filter(|w| w[7] == ";").map(|w| w[6].as_str())
    }

    /// Absolute paths of all items of this crate that the module names.
    fn paths(&self, module: &Module) -> Vec<Module> {
        self.paths_from(module, |at| at == 0 || self.tokens[at - 1] != ":")
    }

    /// Where the module imports `name` from, if it does not define it.
    fn import(&self, module: &Module, name: &str) -> Option<Module> {
        let imported = self.paths_from(module, |at| at > 0 && self.tokens[at - 1] == "use");
        let mut imported = imported.into_iter();
        imported.find(|path| path.last().is_some_and(|last| last == name))
    }

    /// Absolute paths that begin at one of these places.
    fn paths_from(&self, module: &Module, begins: impl Fn(usize) -> bool) -> Vec<Module> {
        let children = self.children();
        let mut paths = Vec::new();
        for (at, token) in self.tokens.iter().enumerate().filter(|(at, _)| begins(*at)) {
            let separator = self.tokens.get(at + 1..at + 3);
            if separator.is_none_or(|tokens| tokens != [":", ":"]) {
                continue;
            }
            let start = match token.as_str() {
                "crate" => Vec::new(),
                "self" => module.clone(),
                "super" => module[..module.len().saturating_sub(1)].to_vec(),
                child if children.contains(child) => [&module[..], &[child.to_owned()]].concat(),
                _ => continue,
            };
            self.tree(at + 3, start, &mut paths);
        }
        paths
    }

    /// Reads what follows a `::`; returns the place behind it.
    fn tree(&self, mut at: usize, prefix: Module, paths: &mut Vec<Module>) -> usize {
        let token = |at: usize| self.tokens.get(at).map_or("", String::as_str);
        if token(at) == "{" {
            at += 1;
            while !matches!(token(at), "}" | "") {
                at = self.tree(at, prefix.clone(), paths);
                if token(at) == "," {
                    at += 1;
                }
            }
            return at + 1;
        }
        let path = match token(at) {
            "super" => prefix[..prefix.len().saturating_sub(1)].to_vec(),
            "self" => prefix,
            name => [&prefix[..], &[name.to_owned()]].concat(),
        };
        if token(at + 1) == ":" && token(at + 2) == ":" {
            return self.tree(at + 3, path, paths);
        }
        paths.push(path);
        match token(at + 1) {
            "as" => at + 3,
            _ => at + 1,
        }
    }
}

/// Finds the module that defines an item.
fn resolve<'a>(
    modules: &'a BTreeMap<Module, Source>,
    path: &Module,
    depth: usize,
) -> Option<&'a Module> {
    let length = (0..=path.len())
        .rev()
        .find(|length| modules.contains_key(&path[..*length]))?;
    let (module, source) = modules.get_key_value(&path[..length])?;
    let Some(name) = path.get(length).filter(|_| depth > 0) else {
        return Some(module);
    };
    match source.import(module, name) {
        Some(imported) if imported != *path => {
            let rest = &path[length + 1..];
            resolve(modules, &[&imported[..], rest].concat(), depth - 1)
        }
        _ => Some(module),
    }
}
