//! Which file imports which. A name counts as imported from the file that defines it, even through re-exports.
//! Reads `use` items and qualified paths outside tests. Method calls and the arguments of macros are not seen.

use std::collections::{BTreeMap, BTreeSet};

use syn::UseTree;
use syn::visit::{self, Visit};

use crate::tree::{Source, is_test_item};

/// The segments of a path. The path of a module begins with its crate.
type Path = Vec<String>;

/// The paths of the files that each file imports from.
pub type Imports<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// The imports among `sources`, except those between a module and its own descendants.
pub fn among<'a>(sources: &[&'a Source]) -> Imports<'a> {
    let modules = Modules::read(sources);
    let mut imports = Imports::new();
    for (from, module) in &modules.0 {
        for to in module.paths.iter().map(|path| modules.resolve(from, path)) {
            let is_family = from.starts_with(&to) || to.starts_with(from);
            if !is_family {
                imports.entry(module.file).or_default().insert(modules.0[&to].file);
            }
        }
    }
    imports
}

pub struct Modules<'a>(BTreeMap<Path, Module<'a>>);

impl<'a> Modules<'a> {
    pub fn read(sources: &[&'a Source]) -> Self {
        Self(sources.iter().map(|source| (source.module(), Module::read(source))).collect())
    }

    /// The module that defines what `path` names in the module `at`. A name of another crate stays with `at`.
    pub fn resolve(&self, at: &[String], path: &[String]) -> Path {
        let Some((name, rest)) = path.split_first() else { return at.to_vec() };
        let child = [at, &path[..1]].concat();
        match name.as_str() {
            "crate" => self.resolve(&at[..1], rest),
            "super" => self.resolve(&at[..at.len() - 1], rest),
            "self" => self.resolve(at, rest),
            _ if self.0.contains_key(&child) => self.resolve(&child, rest),
            _ => self.follow_use(at, path).unwrap_or_else(|| at.to_vec()),
        }
    }

    /// Resolves `path` if a `use` item of the module `at` brings its first name into scope.
    fn follow_use(&self, at: &[String], path: &[String]) -> Option<Path> {
        let module = self.0.get(at)?;
        let (name, rest) = path.split_first()?;
        if let Some(used) = module.uses.get(name) {
            // `use anyhow::anyhow` would lead to itself.
            return (used[0] != *name).then(|| self.resolve(at, &[used, rest].concat()));
        }
        let mut children = module.globs.iter().map(|glob| [at, glob].concat());
        let child = children.find(|child| self.0.get(child).is_some_and(|child| child.defined.contains(name)))?;
        Some(self.resolve(&child, path))
    }
}

/// The names in one file.
#[derive(Default)]
struct Module<'a> {
    file: &'a str,
    /// Every path that may lead to another file.
    paths: Vec<Path>,
    /// The path behind each name that a `use` brings into scope.
    uses: BTreeMap<String, Path>,
    /// The paths before `::*`. Re-exports are followed through those that name a descendant.
    globs: Vec<Path>,
    defined: BTreeSet<String>,
    /// How many inline modules surround the item that is being read.
    depth: usize,
}

impl<'a> Module<'a> {
    fn read(source: &'a Source) -> Self {
        let defined = source.syntax.items.iter().filter_map(name_of).map(ToString::to_string).collect();
        let mut module = Module { file: &source.path, defined, ..Module::default() };
        module.visit_file(&source.syntax);
        module
    }

    fn read_use(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        match tree {
            UseTree::Path(step) => self.read_use(&with(&step.ident), &step.tree),
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.read_use(prefix, tree)),
            UseTree::Name(used) if used.ident == "self" => self.bind(&prefix[prefix.len() - 1], prefix),
            UseTree::Name(used) => self.bind(&used.ident.to_string(), &with(&used.ident)),
            UseTree::Rename(used) => self.bind(&used.rename.to_string(), &with(&used.ident)),
            UseTree::Glob(_) => {
                self.globs.push(prefix.to_vec());
                self.add_path(prefix);
            }
        }
    }

    fn bind(&mut self, name: &str, path: &[String]) {
        if self.depth == 0 {
            self.uses.insert(name.to_owned(), path.to_vec());
        }
        self.add_path(path);
    }

    /// In an inline module, `super` is still this file.
    fn add_path(&mut self, path: &[String]) {
        let within_file = path.iter().take(self.depth).take_while(|name| *name == "super").count();
        self.paths.push(path[within_file..].to_vec());
    }
}

impl<'ast> Visit<'ast> for Module<'_> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        match item {
            _ if is_test_item(item) => {}
            syn::Item::Use(used) => self.read_use(&[], &used.tree),
            syn::Item::Mod(inline) => {
                self.depth += 1;
                visit::visit_item_mod(self, inline);
                self.depth -= 1;
            }
            _ => visit::visit_item(self, item),
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        if path.segments.len() > 1 {
            let names: Path = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
            self.add_path(&names);
        }
        visit::visit_path(self, path);
    }
}

fn name_of(item: &syn::Item) -> Option<&syn::Ident> {
    match item {
        syn::Item::Const(item) => Some(&item.ident),
        syn::Item::Enum(item) => Some(&item.ident),
        syn::Item::Fn(item) => Some(&item.sig.ident),
        syn::Item::Static(item) => Some(&item.ident),
        syn::Item::Struct(item) => Some(&item.ident),
        syn::Item::Trait(item) => Some(&item.ident),
        syn::Item::Type(item) => Some(&item.ident),
        _ => None,
    }
}
