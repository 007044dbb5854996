//! A disk that loses unflushed writes. `disk.c` records what the program does, and this replays it.

use std::{collections::HashMap, fs, process::Command};

use esker_testing::random::Random;

use crate::support::{Folder, tests_folder};

const FILES: [&str; 2] = ["esker.db", "esker.db-wal"];
const MEDIA: &str = "esker.db-media";
const SECTOR: usize = 512;

/// The compiled `disk.c`.
pub(crate) struct Library(Folder);

impl Library {
    pub(crate) fn new() -> Self {
        let folder = Folder::new();
        let mut compile = Command::new("cc");
        compile
            .args(["-shared", "-fPIC", "-O1", "-o"])
            .arg(folder.path("disk.so"));
        assert!(
            compile
                .arg(tests_folder().join("program/recovery/disk.c"))
                .status()
                .unwrap()
                .success()
        );
        Self(folder)
    }
}

pub(crate) struct Disk<'d> {
    library: &'d Library,
    pub(crate) folder: Folder,
    before: Vec<u8>,
}

#[derive(Clone, Copy)]
struct Record<'j> {
    kind: usize,
    file: usize,
    number: usize,
    bytes: &'j [u8],
}

impl<'d> Disk<'d> {
    /// Begins with the configuration and the closed store of another folder.
    pub(crate) fn new(library: &'d Library, template: &Folder) -> Self {
        let (folder, before) = (Folder::new(), template.read(FILES[0]));
        folder.write("esker.toml", template.read("esker.toml"));
        folder.write(FILES[0], &before);
        Self {
            library,
            folder,
            before,
        }
    }

    pub(crate) fn esker(&self, args: &[&str], fault: &str) -> Command {
        let mut command = self.folder.esker(args);
        command
            .env("LD_PRELOAD", self.library.0.path("disk.so"))
            .env("DISK_JOURNAL", self.folder.path("journal"))
            .env("DISK_FLUSHES", self.folder.path("flushes"))
            .env("DISK_FAULT", fault);
        command
    }

    pub(crate) fn has_met_fault(&self) -> bool {
        records(&self.folder.read("journal")).any(|record| record.kind == 5)
    }

    /// The files after a power cut. Unflushed sectors are lost, or with a seed some of them.
    pub(crate) fn after_power_cut(&self, seed: Option<u64>) -> Folder {
        let journal = self.folder.read("journal");
        let (mut files, mut begun) = ([self.before.clone(), Vec::new()], HashMap::new());
        let mut dirty: [Vec<(usize, Record<'_>)>; 2] = Default::default();
        for (place, record) in records(&journal).enumerate() {
            let (file, dirty) = (&mut files[record.file], &mut dirty[record.file]);
            match record.kind {
                0 => dirty.push((place, record)),
                // A shorter or missing file may reach the disk at once.
                1 | 2 => {
                    file.resize(record.number, 0);
                    dirty.retain(|(_, write)| write.number < record.number);
                }
                3 => drop(begun.insert(record.number, place)),
                4 => {
                    for (_, write) in dirty.extract_if(.., |(at, _)| *at < begun[&record.number]) {
                        put(file, write.number, write.bytes);
                    }
                }
                // Linux drops the pages of a failed flush.
                _ if record.number == 1 => dirty.clear(),
                _ => {}
            }
        }
        let (folder, mut random) = (Folder::new(), seed.map(Random::new));
        for ((name, file), dirty) in FILES.into_iter().zip(&mut files).zip(dirty) {
            for (_, write) in dirty {
                for (index, sector) in write.bytes.chunks(SECTOR).enumerate() {
                    if random.as_mut().is_some_and(|random| !random.once_in(20)) {
                        put(file, write.number + index * SECTOR, sector);
                    }
                }
            }
            folder.write(name, file);
        }
        folder.write("esker.toml", self.folder.read("esker.toml"));
        self.keep_flushed_uploads(&folder);
        folder
    }

    /// A file outlasts the cut if its folders have its name, and has the bytes that were flushed.
    fn keep_flushed_uploads(&self, after: &Folder) {
        let flushes = fs::read_to_string(self.folder.path("flushes")).unwrap_or_default();
        let noted = |name: &str| -> Vec<&str> {
            let lines = flushes.lines().filter(|line| line.ends_with(&format!("/{name}")));
            lines.filter_map(|line| line.split(' ').next()).collect()
        };
        for file in self.folder.path(MEDIA).read_dir().into_iter().flatten().flatten() {
            let name = format!("{MEDIA}/{}", file.file_name().display());
            if noted(MEDIA).contains(&"named") && noted(&name).contains(&"named") {
                let size = noted(&name).iter().filter_map(|size| size.parse().ok()).max();
                fs::create_dir_all(after.path(MEDIA)).unwrap();
                after.write(&name, &self.folder.read(&name)[..size.unwrap_or(0)]);
            }
        }
    }
}

fn put(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    // Without optimisation, `resize` writes one byte at a time.
    let missing = (offset + bytes.len()).saturating_sub(file.len());
    file.append(&mut vec![0; missing]);
    file[offset..offset + bytes.len()].copy_from_slice(bytes);
}

fn records(mut journal: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        let (head, rest) = journal.split_at_checked(32)?;
        let [kind, file, number, length] =
            std::array::from_fn(|index| usize::from_ne_bytes(head.as_chunks().0[index]));
        let bytes;
        (bytes, journal) = rest.split_at_checked(length)?;
        Some(Record {
            kind,
            file,
            number,
            bytes,
        })
    })
}
