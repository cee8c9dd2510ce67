package pg

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
)

// ControlFileSize is the size of pg_control in bytes, most of them zero (PG_CONTROL_FILE_SIZE).
const ControlFileSize = 8192

// ChecksumVersion is the value of DataChecksumVersion in a cluster with data checksums (PG_DATA_CHECKSUM_VERSION).
const ChecksumVersion = 1

// DBState is the state of a cluster in pg_control.
type DBState uint32

// The states of a cluster.
const (
	DBStartup DBState = iota
	DBShutdowned
	DBShutdownedInRecovery
	DBShutdowning
	DBInCrashRecovery
	DBInArchiveRecovery
	DBInProduction
)

// Offsets in ControlFileData (pg_control.h) of 14 to 18, of which 18 differs from the nonce on. Where 19 has them tells Major.ctl.
const (
	offCtlSystemID           = 0
	offCtlVersion            = 8
	offCtlCatalogVersion     = 12
	offCtlState              = 16
	offCtlTime               = 24
	offCtlCheckPoint         = 32
	offCtlCheckPointCopy     = 40
	offCtlUnloggedLSN        = 128
	offCtlMinRecovery        = 136
	offCtlMinRecoveryTLI     = 144
	offCtlBackupStart        = 152
	offCtlBackupEnd          = 160
	offCtlBackupEndRequired  = 168
	offCtlWALLevel           = 172
	offCtlWALLogHints        = 176
	offCtlMaxConnections     = 180
	offCtlMaxWorkerProcesses = 184
	offCtlMaxWALSenders      = 188
	offCtlMaxPreparedXacts   = 192
	offCtlMaxLocksPerXact    = 196
	offCtlTrackCommitTs      = 200
	offCtlMaxAlign           = 204
	offCtlFloatFormat        = 208
	offCtlBlockSize          = 216
	offCtlRelSegSize         = 220
	offCtlWALBlockSize       = 224
	offCtlWALSegSize         = 228
	offCtlNameDataLen        = 232
	offCtlIndexMaxKeys       = 236
	offCtlToastChunk         = 240
	offCtlLOBlock            = 244
	offCtlFloat8ByVal        = 248
	offCtlChecksums          = 252
	offCtlNonce              = 256 // 18: default_char_signedness, and the nonce behind it
	nonceSize                = 32

	// New in 19.
	offCtlSLRUPages        = 232 // slru_pages_per_segment
	offCtlInitialChecksums = 264 // data_checksum_version_init
)

// ctl is where a field of ControlFileData stands in this major. 19 has a longer CheckPoint, and a new field before each of two others.
func (m Major) ctl(offset int) int {
	switch {
	case m < 19 || offset < offCtlUnloggedLSN:
		return offset
	case offset < offCtlWALBlockSize:
		return offset + 8
	case offset < offCtlChecksums:
		return offset + 12
	}
	return offset + 16
}

// crcOffset is where pg_control's CRC stands: behind the nonce, aligned.
func (m Major) crcOffset() int {
	if m >= 18 {
		return m.ctl(292)
	}
	return 288
}

// ControlFile is the content of global/pg_control. Omitted fields are the same in every supported build, and checked on
// reading.
type ControlFile struct {
	Major                 Major
	SystemID              uint64
	State                 DBState
	Time                  int64 // seconds since 1970
	CheckPoint            LSN   // where the last checkpoint record starts
	Copy                  CheckPoint
	UnloggedLSN           LSN
	MinRecoveryPoint      LSN
	MinRecoveryTimeline   TimelineID
	BackupStart           LSN
	BackupEnd             LSN
	BackupEndRequired     bool
	WALLevel              int32
	WALLogHints           bool
	MaxConnections        int32
	MaxWorkerProcesses    int32
	MaxWALSenders         int32
	MaxPreparedXacts      int32
	MaxLocksPerXact       int32
	TrackCommitTimestamp  bool
	WALSegmentSize        uint32 // bytes
	DataChecksumVersion   uint32 // 0: no data checksums
	InitialChecksums      uint32 // 19 and later: the version chosen by initdb; informational only
	DefaultCharSignedness bool   // 18 and later
	MockAuthNonce         [nonceSize]byte
}

// The values of a build that cannot differ on the machines and with the block sizes that are supported.
var controlBuild = []struct {
	offset int
	value  uint32
	name   string
}{
	{offCtlMaxAlign, 8, "maximum alignment"},
	{offCtlBlockSize, BlockSize, "block size"},
	{offCtlRelSegSize, SegmentBlocks, "blocks per segment"},
	{offCtlWALBlockSize, BlockSize, "WAL block size"},
	{offCtlNameDataLen, 64, "maximum length of identifiers"},
	{offCtlIndexMaxKeys, 32, "maximum columns in an index"},
	{offCtlToastChunk, 1996, "maximum size of a TOAST chunk"},
	{offCtlLOBlock, 2048, "size of a large-object chunk"},
}

const controlFloat = 1234567.0 // FLOATFORMAT_VALUE

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ReadControl decodes pg_control, and verifies its CRC, version and build options. Bytes after the struct are ignored,
// so the short copy in a backup is accepted.
func ReadControl(b []byte) (ControlFile, error) {
	if len(b) < offCtlNonce {
		return ControlFile{}, fmt.Errorf("pg_control has %d bytes, expected %d: the file is truncated", len(b), ControlFileSize)
	}
	le := binary.LittleEndian
	major, err := MajorOfCatalog(le.Uint32(b[offCtlCatalogVersion:]))
	if err != nil {
		return ControlFile{}, fmt.Errorf("pg_control: %w", err)
	}
	if v := le.Uint32(b[offCtlVersion:]); v != major.ControlVersion() {
		return ControlFile{}, fmt.Errorf("pg_control has version %d, expected %d for PostgreSQL %d", v, major.ControlVersion(), major)
	}
	end := major.crcOffset()
	if len(b) < end+4 {
		return ControlFile{}, fmt.Errorf("pg_control has %d bytes, expected %d: the file is truncated", len(b), ControlFileSize)
	}
	if want, got := le.Uint32(b[end:]), crc32.Checksum(b[:end], castagnoli); got != want {
		return ControlFile{}, fmt.Errorf("pg_control has CRC %08X, but the calculated CRC is %08X: the file is corrupt", want, got)
	}
	at := major.ctl
	for _, f := range controlBuild {
		if v := le.Uint32(b[at(f.offset):]); v != f.value {
			return ControlFile{}, fmt.Errorf("pg_control: the server was built with a %s of %d, but only %d is supported", f.name, v, f.value)
		}
	}
	if math.Float64frombits(le.Uint64(b[at(offCtlFloatFormat):])) != controlFloat || b[at(offCtlFloat8ByVal)] != 1 {
		return ControlFile{}, fmt.Errorf("pg_control: the server's floating-point format differs from that of a 64-bit little-endian machine")
	}
	c := ControlFile{
		Major:                major,
		SystemID:             le.Uint64(b[offCtlSystemID:]),
		State:                DBState(le.Uint32(b[offCtlState:])),
		Time:                 int64(le.Uint64(b[offCtlTime:])),
		CheckPoint:           LSN(le.Uint64(b[offCtlCheckPoint:])),
		UnloggedLSN:          LSN(le.Uint64(b[at(offCtlUnloggedLSN):])),
		MinRecoveryPoint:     LSN(le.Uint64(b[at(offCtlMinRecovery):])),
		MinRecoveryTimeline:  le.Uint32(b[at(offCtlMinRecoveryTLI):]),
		BackupStart:          LSN(le.Uint64(b[at(offCtlBackupStart):])),
		BackupEnd:            LSN(le.Uint64(b[at(offCtlBackupEnd):])),
		BackupEndRequired:    b[at(offCtlBackupEndRequired)] != 0,
		WALLevel:             int32(le.Uint32(b[at(offCtlWALLevel):])),
		WALLogHints:          b[at(offCtlWALLogHints)] != 0,
		MaxConnections:       int32(le.Uint32(b[at(offCtlMaxConnections):])),
		MaxWorkerProcesses:   int32(le.Uint32(b[at(offCtlMaxWorkerProcesses):])),
		MaxWALSenders:        int32(le.Uint32(b[at(offCtlMaxWALSenders):])),
		MaxPreparedXacts:     int32(le.Uint32(b[at(offCtlMaxPreparedXacts):])),
		MaxLocksPerXact:      int32(le.Uint32(b[at(offCtlMaxLocksPerXact):])),
		TrackCommitTimestamp: b[at(offCtlTrackCommitTs)] != 0,
		WALSegmentSize:       le.Uint32(b[at(offCtlWALSegSize):]),
		DataChecksumVersion:  le.Uint32(b[at(offCtlChecksums):]),
	}
	if major >= 19 {
		c.InitialChecksums = le.Uint32(b[offCtlInitialChecksums:])
		if v := le.Uint32(b[offCtlSLRUPages:]); v != SLRUPagesPerSegment {
			return ControlFile{}, fmt.Errorf("pg_control: the server was built with %d pages per SLRU segment, but only %d is supported", v, SLRUPagesPerSegment)
		}
	}
	nonce := b[at(offCtlNonce):]
	if major >= 18 {
		c.DefaultCharSignedness = nonce[0] != 0
		nonce = nonce[1:]
	}
	copy(c.MockAuthNonce[:], nonce)
	if c.Copy, err = DecodeCheckPoint(major, b[offCtlCheckPointCopy:]); err != nil {
		return ControlFile{}, fmt.Errorf("pg_control: %w", err)
	}
	if err := c.validate(); err != nil {
		return ControlFile{}, err
	}
	return c, nil
}

// validate checks what both reading and writing must be sure of.
func (c *ControlFile) validate() error {
	if c.Major < MajorFirst || c.Major > MajorLast {
		return fmt.Errorf("pg_control of unsupported PostgreSQL %d: supported versions are %s", c.Major, MajorRange())
	}
	if s := c.WALSegmentSize; s < 1<<20 || s > 1<<30 || s&(s-1) != 0 {
		return fmt.Errorf("pg_control: WAL segment size %d is not a power of two from 1 MiB to 1 GiB", s)
	}
	if c.DataChecksumVersion > ChecksumVersion {
		return fmt.Errorf("pg_control: unknown data checksum version %d", c.DataChecksumVersion)
	}
	return nil
}

// Encode returns the content of pg_control, ControlFileSize bytes with the CRC. It fails for values that no server
// writes.
func (c *ControlFile) Encode() ([]byte, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	b := make([]byte, ControlFileSize)
	le := binary.LittleEndian
	le.PutUint64(b[offCtlSystemID:], c.SystemID)
	le.PutUint32(b[offCtlVersion:], c.Major.ControlVersion())
	le.PutUint32(b[offCtlCatalogVersion:], c.Major.CatalogVersion())
	le.PutUint32(b[offCtlState:], uint32(c.State))
	le.PutUint64(b[offCtlTime:], uint64(c.Time))
	le.PutUint64(b[offCtlCheckPoint:], uint64(c.CheckPoint))
	copy(b[offCtlCheckPointCopy:], c.Copy.Encode(c.Major))
	at := c.Major.ctl
	le.PutUint64(b[at(offCtlUnloggedLSN):], uint64(c.UnloggedLSN))
	le.PutUint64(b[at(offCtlMinRecovery):], uint64(c.MinRecoveryPoint))
	le.PutUint32(b[at(offCtlMinRecoveryTLI):], c.MinRecoveryTimeline)
	le.PutUint64(b[at(offCtlBackupStart):], uint64(c.BackupStart))
	le.PutUint64(b[at(offCtlBackupEnd):], uint64(c.BackupEnd))
	putBool(b, at(offCtlBackupEndRequired), c.BackupEndRequired)
	le.PutUint32(b[at(offCtlWALLevel):], uint32(c.WALLevel))
	putBool(b, at(offCtlWALLogHints), c.WALLogHints)
	le.PutUint32(b[at(offCtlMaxConnections):], uint32(c.MaxConnections))
	le.PutUint32(b[at(offCtlMaxWorkerProcesses):], uint32(c.MaxWorkerProcesses))
	le.PutUint32(b[at(offCtlMaxWALSenders):], uint32(c.MaxWALSenders))
	le.PutUint32(b[at(offCtlMaxPreparedXacts):], uint32(c.MaxPreparedXacts))
	le.PutUint32(b[at(offCtlMaxLocksPerXact):], uint32(c.MaxLocksPerXact))
	putBool(b, at(offCtlTrackCommitTs), c.TrackCommitTimestamp)
	for _, f := range controlBuild {
		le.PutUint32(b[at(f.offset):], f.value)
	}
	le.PutUint64(b[at(offCtlFloatFormat):], math.Float64bits(controlFloat))
	le.PutUint32(b[at(offCtlWALSegSize):], c.WALSegmentSize)
	b[at(offCtlFloat8ByVal)] = 1
	le.PutUint32(b[at(offCtlChecksums):], c.DataChecksumVersion)
	if c.Major >= 19 {
		le.PutUint32(b[offCtlSLRUPages:], SLRUPagesPerSegment)
		le.PutUint32(b[offCtlInitialChecksums:], c.InitialChecksums)
	}
	nonce := b[at(offCtlNonce):]
	if c.Major >= 18 {
		putBool(b, at(offCtlNonce), c.DefaultCharSignedness)
		nonce = nonce[1:]
	}
	copy(nonce, c.MockAuthNonce[:])
	end := c.Major.crcOffset()
	le.PutUint32(b[end:], crc32.Checksum(b[:end], castagnoli))
	return b, nil
}

func putBool(b []byte, offset int, v bool) {
	if v {
		b[offset] = 1
	}
}
