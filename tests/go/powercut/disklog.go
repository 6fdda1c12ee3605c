package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
)

// The format is that of the kernel's drivers/md/dm-log-writes.c.
const (
	logMagic = 0x6a736677736872

	flagFlush   = 1 << 0
	flagFUA     = 1 << 1
	flagDiscard = 1 << 2
	flagMark    = 1 << 3

	// The kernel adds this mark when the device is removed.
	lastMark = "dm-log-writes-end"
)

// A diskLog has what a disk was asked to do, in the order in which that became durable. A write
// with FUA and a mark stand where they have ended. Other writes stand just before the next flush.
type diskLog struct {
	file       *os.File
	sectorSize int64
	entries    []entry
}

type entry struct {
	flags uint64
	// Where its bytes go on the disk, and where the log has them.
	offset, length, source int64
	mark                   string
}

// isCached is true for a write that only the next flush makes durable.
func (e entry) isCached() bool {
	return e.flags&(flagFlush|flagFUA|flagMark) == 0
}

func readDiskLog(file *os.File) (*diskLog, error) {
	var super struct {
		Magic, Version, Entries uint64
		SectorSize              uint32
	}
	if err := binary.Read(file, binary.LittleEndian, &super); err != nil || super.Magic != logMagic {
		return nil, fmt.Errorf("%s is no log of dm-log-writes", file.Name())
	}
	log := &diskLog{file: file, sectorSize: int64(super.SectorSize)}
	sector := make([]byte, log.sectorSize)
	for at := log.sectorSize; uint64(len(log.entries)) < super.Entries; {
		if _, err := file.ReadAt(sector, at); err != nil {
			return nil, err
		}
		var header struct{ Sector, Sectors, Flags, MarkLength uint64 }
		size, _ := binary.Decode(sector, binary.LittleEndian, &header)
		if header.Flags&flagDiscard != 0 {
			return nil, errors.New("the log has a discard, which the replay does not model")
		}
		e := entry{
			flags:  header.Flags,
			offset: int64(header.Sector) * log.sectorSize,
			length: int64(header.Sectors) * log.sectorSize,
			source: at + log.sectorSize,
			mark:   strings.TrimRight(string(sector[size:][:header.MarkLength]), "\x00"),
		}
		log.entries = append(log.entries, e)
		at = e.source + e.length
	}
	if len(log.entries) == 0 || log.entries[len(log.entries)-1].mark != lastMark {
		return nil, errors.New("the log is incomplete: its disk was too small, or the guest has failed")
	}
	return log, nil
}

// cuts are the places at which the power can fail: between durable entries, and during a flush.
// Each is the number of entries that are durable by then.
func (l *diskLog) cuts() (between, inFlush []int) {
	for at, e := range l.entries {
		switch {
		case at > 0 && l.entries[at-1].isCached():
		case e.isCached():
			inFlush = append(inFlush, at)
		default:
			between = append(between, at)
		}
	}
	return between, inFlush
}

func (l *diskLog) apply(disk *os.File, e entry) error {
	_, err := io.Copy(io.NewOffsetWriter(disk, e.offset), io.NewSectionReader(l.file, e.source, e.length))
	return err
}

// applySome writes a part of what is in the disk's cache at a cut. A write reaches the disk whole,
// not at all, or with some of its sectors.
func (l *diskLog) applySome(disk *os.File, cut int, random *rand.Rand) error {
	for _, e := range l.entries[cut:] {
		if !e.isCached() {
			break
		}
		piece := []int64{e.length, e.length, 8 * l.sectorSize, l.sectorSize}[random.IntN(4)]
		for at := int64(0); at < e.length; at += piece {
			part := entry{offset: e.offset + at, length: min(piece, e.length-at), source: e.source + at}
			if random.IntN(2) == 0 {
				continue
			}
			if err := l.apply(disk, part); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *diskLog) answersBefore(cut int) (answers []answer) {
	for _, e := range l.entries[:cut] {
		if a, isAnswer := parseAnswer(e.mark); isAnswer {
			answers = append(answers, a)
		}
	}
	return answers
}
