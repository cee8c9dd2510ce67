package main

import (
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v4"

	"everpage/cmd/compute/primary/machine"
	"everpage/cmd/node"
	"everpage/wal/disk"
)

// This file lets status and doctor find the nodes on a machine of "everpage primary".

const (
	// clientFile in DIR is a configuration file for the command's nodes, source and certificate.
	clientFile = "everpage.yaml"
	// unitDirectory is DIR of the systemd unit. That of its template has "-SOURCE" appended.
	unitDirectory = "/var/lib/everpage-primary"
)

func (g *globals) writeClientFile(dir string) error {
	content, err := yaml.Marshal(struct {
		Server      string `yaml:"server"`
		Source      string `yaml:"source,omitempty"`
		Certificate string `yaml:"tls-cert,omitempty"`
		Key         string `yaml:"tls-key,omitempty"`
		Authority   string `yaml:"tls-ca,omitempty"`
		Insecure    bool   `yaml:"insecure,omitempty"`
	}{g.server, g.source, g.access.TLS.Certificate, g.access.TLS.Key, g.access.TLS.Authority, g.access.Insecure})
	if err != nil {
		return err
	}
	return disk.Replace(filepath.Join(dir, clientFile), content)
}

// primaryConfig returns the clientFile for a command that was told of no node, or "". That of the working directory comes first.
// That of a unit counts only if no node runs on this machine, which would grant more rights.
func (g *globals) primaryConfig(cmd *cobra.Command) string {
	_, _, inEnvironment := fromEnv("server")
	isInquiry := cmd.CommandPath() == "everpage status" || cmd.CommandPath() == "everpage doctor"
	if !isInquiry || cmd.Flags().Changed("server") || inEnvironment {
		return ""
	}
	here, _ := os.Getwd() // then it is none
	for _, dir := range []string{here, filepath.Dir(here)} {
		if isPrimaryDirectory(dir) {
			return filepath.Join(dir, clientFile)
		}
	}
	source := g.source
	if _, value, ok := fromEnv("source"); ok && source == "" {
		source = value
	}
	instances, _ := filepath.Glob(unitDirectory + "-*") // the pattern is valid
	candidates := []string{unitDirectory + "-" + source, unitDirectory}
	if source == "" && len(instances) == 1 {
		candidates = append(candidates, instances[0])
	}
	for _, dir := range candidates {
		if isPrimaryDirectory(dir) && !hasLocalNode() {
			return filepath.Join(dir, clientFile)
		}
	}
	return ""
}

// isPrimaryDirectory is true only for this account's own, since the file decides where credentials are sent.
func isPrimaryDirectory(dir string) bool {
	for _, name := range []string{machine.MarkerFile, clientFile} {
		info, err := os.Lstat(filepath.Join(dir, name))
		if err != nil {
			return false
		}
		if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() {
			return false
		}
	}
	return true
}

func hasLocalNode() bool {
	conn, err := net.DialTimeout("tcp", node.Defaults().Listen, time.Second)
	if err == nil {
		conn.Close()
	}
	return err == nil
}
