package follow

import (
	"bytes"

	"everpage/cluster/command"
	"everpage/wal/stream"
)

// RemoveSecrets removes passwords from versions of the configuration files in place, and reports whether it found any.
func RemoveSecrets(versions []command.FilesVersion) (found bool) {
	for _, v := range versions {
		for i, file := range v.Files {
			content, err := unpack(file.Content)
			if clean := stream.WithoutSecrets(content); err == nil && !bytes.Equal(clean, content) {
				v.Files[i].Content, found = pack(clean), true
			}
		}
	}
	return found
}
