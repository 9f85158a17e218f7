//! The end of the process, and of the machine.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{Damage, TASKS, World, is_resumable, is_small};
use crate::fixture::pieces::Piece;

impl World {
    pub(super) fn kill(&mut self) {
        self.end_process();
        self.start();
    }

    pub(super) fn power_cut(&mut self, task: usize, damage: Damage, piece: usize) {
        self.end_process();
        for layer in fs::read_dir(self.directory.join("layers")).unwrap() {
            fs::write(layer.unwrap().path().join("boot"), "an earlier one").unwrap();
        }
        match is_small(&TASKS[task]) {
            true => self.damage_record(task),
            false => self.damage_piece(task, damage, piece),
        }
        self.start();
        // A record is looked at when it is wanted.
        let is_here = self.store().load(TASKS[task].id()).unwrap().is_some();
        assert_eq!(is_here, self.states[task].kept.is_some());
    }

    /// Nothing that a drop would clean up is cleaned up: meanwhile the directory has another name.
    fn end_process(&mut self) {
        let aside = self.directory.with_file_name("aside");
        fs::rename(&self.directory, &aside).unwrap();
        (0..TASKS.len()).for_each(|task| self.let_go(task));
        self.store = None;
        fs::rename(aside, &self.directory).unwrap();
    }

    fn start(&mut self) {
        self.open();
        for layer in self.store().tasks() {
            if layer.recheck().begin() {
                let unverified = layer.recheck().unverified();
                unverified.into_iter().for_each(|number| layer.recheck().chunk(number).unwrap());
                layer.recheck().end().unwrap();
            }
        }
        let begun: Vec<usize> = (0..TASKS.len()).filter(|task| self.states[*task].begun.is_some()).collect();
        assert_eq!(fs::read_dir(self.directory.join("staging")).unwrap().count(), begun.len());
        for task in begun {
            let (staging, begun) = self.stage(task);
            // Zeros at the end may be lost: no byte on the device stands for them.
            let least =
                begun.pieces[..begun.proven].iter().rposition(|it| !it.is_zero()).map_or(0, |n| n + 1);
            let found = staging.len() as usize;
            assert!((least..=begun.proven).contains(&found), "task {task}: {found} of {}", begun.proven);
            begun.truncate(found);
            if found > 0 {
                self.met.insert("a part resumed");
            }
            self.let_go(task);
        }
    }

    fn damage_piece(&mut self, number: usize, damage: Damage, n: usize) {
        let (task, piece) = (&TASKS[number], &TASKS[number].pieces[n]);
        if piece.is_zero() {
            return;
        }
        let (whole, part) = (self.layer_directory(task), self.part_directory(task));
        let state = &mut self.states[number];
        if let Some(begun) = state.begun.as_mut().filter(|begun| is_resumable(task) && n < begun.proven) {
            spoil(&part, piece, damage);
            begun.truncate(n);
        }
        if let Some(kept) = &mut state.kept {
            spoil(&whole, piece, damage);
            kept.readable[n] = false;
            kept.shareable[n] &= task.has_pack();
            state.kept.take_if(|_| damage == Damage::Cut);
            self.met.insert("damage");
        }
    }

    fn damage_record(&mut self, task: usize) {
        if self.states[task].kept.take().is_none() {
            return;
        }
        let beginning = &TASKS[task].pieces[0].data[..16];
        let places = self.segments().into_iter().filter_map(|path| {
            let at = fs::read(&path).unwrap().windows(16).position(|bytes| bytes == beginning)?;
            Some((path, at as u64))
        });
        let [(path, at)] = &places.collect::<Vec<_>>()[..] else { panic!("it lies not in one segment") };
        File::options().write(true).open(path).unwrap().write_all_at(&[!beginning[0]], *at).unwrap();
    }
}

fn spoil(directory: &Path, piece: &Piece, damage: Damage) {
    let device = File::options().write(true).open(directory.join("device")).unwrap();
    let last = piece.chunk.device_range().end() - 1;
    match damage {
        Damage::Rot => device.write_all_at(&[0xff], last).unwrap(),
        Damage::Cut => device.set_len(last).unwrap(),
    }
}
