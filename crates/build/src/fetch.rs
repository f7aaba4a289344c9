//! Fetches the sources of `COPY` and `ADD`.

use std::{io, sync::Arc};

use shoal_engine::{Bundle, NewFile, Tree, image::dockerfile::is_remote};

use crate::{
    blocking::blocking,
    builder::{ActiveStep, Build},
    copy::{self, Overrides},
    copy_step::Part,
    error::BuildError,
    git::GitAccess,
    parse::Copy,
    remote::{self, is_archive},
    text::without_login,
};

/// Files from the context are owned by root.
const OWNED_BY_ROOT: Overrides = Overrides {
    owner: Some((0, 0)),
    keeps_modes: false,
};
const FROM_ARCHIVE: Overrides = Overrides {
    owner: None,
    keeps_modes: true,
};
/// The mode of a here-document's file.
const HEREDOC_MODE: u32 = 0o644;

impl Build {
    /// Returns the files that an instruction names, grouped by origin.
    pub(crate) async fn sources(
        &self,
        copy: &Copy,
        active: &ActiveStep,
    ) -> Result<Vec<Part>, BuildError> {
        let (mut parts, mut plain) = (Vec::new(), Vec::new());
        for source in &copy.sources {
            let heredoc = copy
                .heredocs
                .iter()
                .find(|heredoc| is_heredoc(source, &heredoc.name));
            if let Some(heredoc) = heredoc {
                self.charge(heredoc.content.len(), active)?;
                let part = self.heredoc_file(&heredoc.name, &heredoc.content);
                parts.push(part.map_err(|error| active.error(error))?);
            } else if copy.add && is_remote(source) {
                let checked = self.request.check_fetch();
                checked.map_err(|error| active.error(error))?;
                let access = GitAccess::new(&self.credentials, source, copy.keep_git_dir).await;
                let refused = if self.request.blocks_metadata() {
                    self.engine.datapath().metadata_addresses()
                } else {
                    &[]
                };
                let added =
                    remote::added(self.engine.images(), copy, source, &access, refused).await;
                let (tree, name) = added.map_err(|problem| {
                    active.error(without_login(&format!("ADD {source}: {problem}")))
                })?;
                parts.push((Arc::new(tree), vec![name], OWNED_BY_ROOT));
            } else {
                plain.push(source.clone());
            }
        }
        if plain.is_empty() {
            return Ok(parts);
        }
        if let Some(from) = &copy.from {
            let files = self.from(from, active).await?;
            parts.push((files, plain, Overrides::default()));
            return Ok(parts);
        }
        let context = self.context(&plain, active).await?;
        if copy.add && copy.unpack != Some(false) {
            let mut left = Vec::new();
            for source in plain {
                let unpacked = self.unpacked(context.clone(), &source).await;
                match unpacked.map_err(|error| active.error(format!("ADD failed: {error}")))? {
                    Some(archives) => parts.extend(archives),
                    None => left.push(source),
                }
            }
            plain = left;
        }
        if !plain.is_empty() {
            parts.push((context, plain, OWNED_BY_ROOT));
        }
        Ok(parts)
    }

    /// Creates the file of a here-document.
    fn heredoc_file(&self, name: &str, content: &str) -> io::Result<Part> {
        let mut bundle = Bundle::new(self.engine.images().spool()?);
        let metadata = NewFile {
            mode: HEREDOC_MODE,
            modified: self.now(),
            ..NewFile::default()
        };
        let file = bundle.add_file(name.as_bytes(), metadata)?;
        bundle.append(file, content.as_bytes())?;
        let tree = Arc::new(Tree::bundle(bundle));
        Ok((tree, vec![name.to_owned()], Overrides::default()))
    }

    /// Returns the files that a source names, with archives unpacked, or `None` if it names no archive.
    async fn unpacked(&self, tree: Arc<Tree>, source: &str) -> io::Result<Option<Vec<Part>>> {
        let source = source.to_owned();
        let images = self.engine.images().clone();
        blocking(move || {
            let mut parts = Vec::new();
            for name in copy::names(&tree, &source)? {
                let open = || tree.resolve(&name).and_then(|real| tree.open(&real));
                // A directory cannot be opened.
                if !open().map_or(Ok(false), is_archive)? {
                    let source = copy::literal(&String::from_utf8_lossy(&name));
                    parts.push((tree.clone(), vec![source], OWNED_BY_ROOT));
                    continue;
                }
                let mut bundle = Bundle::new(images.spool()?);
                bundle.add_archive(open()?)?;
                let files = Arc::new(Tree::bundle(bundle));
                parts.push((files, vec![".".to_owned()], FROM_ARCHIVE));
            }
            let has_archive = parts
                .iter()
                .any(|(.., overrides)| *overrides == FROM_ARCHIVE);
            Ok(has_archive.then_some(parts))
        })
        .await
    }
}

fn is_heredoc(source: &str, name: &str) -> bool {
    let source = source.trim_start_matches("<<");
    source.trim_start_matches('-').trim_matches(['"', '\'']) == name
}
