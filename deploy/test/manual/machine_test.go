package manual

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/wal/retry"
)

// addresses are those of /etc/hosts in testdata/machine.sh. The machine s3 also holds the bridge that joins them.
var addresses = map[string]string{
	"s3": "10.0.0.1", "db": "10.0.0.2", "db2": "10.0.0.3", "db1": "10.0.0.4", "node1": "10.0.0.5", "node2": "10.0.0.6", "node3": "10.0.0.7",
}

// network is a set of machines that reach each other and nothing else.
type network struct {
	t    *testing.T
	dir  string
	bin  string
	pids map[string]string // of each machine's first process

	unprivileged bool // commands can neither mount nor create namespaces, as in an ordinary container
}

// newNetwork starts the machines. bin is their /usr/local/bin. They end with the test.
func newNetwork(t *testing.T, bin string, names ...string) *network {
	n := &network{t: t, dir: t.TempDir(), bin: bin, pids: map[string]string{}}
	n.start("s3")
	n.must("s3#", "ip link add lan type bridge; ip address add "+addresses["s3"]+"/24 dev lan; ip link set lan up")
	for _, name := range names {
		n.start(name)
		onHost(t, "nsenter", "--target", n.pids["s3"], "--net",
			"ip", "link", "add", "name", name, "up", "master", "lan", "type", "veth", "peer", "name", "eth0", "netns", n.pids[name])
		n.must(name+"#", "ip address add "+addresses[name]+"/24 dev eth0; ip link set eth0 up")
	}
	return n
}

// onHost runs a command that must succeed, outside the machines.
func onHost(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(args, " "), err, out)
	}
}

func (n *network) start(name string) {
	t := n.t
	cmd := exec.Command("bash", "testdata/machine.sh", name, filepath.Join(n.dir, name), n.bin)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC,
	}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	power, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatalf("start machine %s: %v", name, err)
	}
	if line, _ := bufio.NewReader(stdout).ReadString('\n'); line != "up\n" {
		power.Close()
		t.Fatalf("start machine %s: %v: %s%s", name, cmd.Wait(), line, &stderr)
	}
	n.pids[name] = strconv.Itoa(cmd.Process.Pid)
	t.Cleanup(func() {
		power.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("machine %s: %v: %s", name, err, &stderr)
		}
		if log, err := os.ReadFile(filepath.Join(n.dir, name, "fs/var/log/everpage.log")); err == nil && t.Failed() {
			t.Logf("end of the log of %s:\n%s", name, log[max(0, len(log)-3000):])
		}
	})
}

// shell prepares a script for a prompt: "db#" is root on the machine db, "db$" is postgres there.
func (n *network) shell(ctx context.Context, prompt, script string) *exec.Cmd {
	pid, ok := n.pids[prompt[:len(prompt)-1]]
	if !ok {
		n.t.Fatalf("the prompt %s names no machine", prompt)
	}
	args, user, home := []string{"--target", pid, "--mount", "--net", "--pid", "--uts", "--ipc"}, "root", "/root"
	if n.unprivileged {
		args = append(args, "setpriv", "--bounding-set", "-sys_admin,-net_admin")
	}
	if strings.HasSuffix(prompt, "$") {
		user, home = "postgres", "/var/lib/postgresql"
		args = append(args, "setpriv", "--reuid", user, "--regid", user, "--init-groups")
	}
	cmd := exec.CommandContext(ctx, "nsenter", append(args, "bash", "-e", "-o", "pipefail", "-c", "cd\n"+script)...)
	cmd.Env = []string{"PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + home, "USER=" + user, "LANG=C.UTF-8", "TZ=UTC",
		"AWS_EC2_METADATA_DISABLED=true"}
	return cmd
}

// run runs a script and returns its standard output and error.
func (n *network) run(prompt, script string) (string, error) {
	ctx, cancel := context.WithTimeout(n.t.Context(), *patience)
	defer cancel()
	log := n.newLog() // a file, because a daemon that the script starts would keep a pipe open
	defer log.Close()
	cmd := n.shell(ctx, prompt, script)
	cmd.Stdout, cmd.Stderr = log, log
	err := cmd.Run()
	return n.readLog(log), err
}

func (n *network) must(prompt, script string) string {
	n.t.Helper()
	out, err := n.run(prompt, script)
	if err != nil {
		n.t.Fatalf("%s %s: %v\n%s", prompt, script, err, out)
	}
	return strings.TrimSpace(out)
}

// background starts a script that runs until its machine ends, and returns a function that reads its output so far.
func (n *network) background(prompt, script string) (output func() string) {
	log := n.newLog()
	defer log.Close()
	cmd := n.shell(context.Background(), prompt, script)
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	go cmd.Wait()
	return func() string { return n.readLog(log) }
}

// copy does what "scp FILE HOST:PATH" does: the new file has the mode of the original, and belongs to the remote user.
// A directory is copied into PATH, as with -rp.
func (n *network) copy(prompt, file, destination string) (string, error) {
	host, path, _ := strings.Cut(destination, ":")
	user := "#"
	if rest, ok := strings.CutPrefix(host, "postgres@"); ok {
		host, user = rest, "$"
	}
	if n.must(prompt, "stat -c %F "+file) == "directory" {
		archive := n.must(prompt, fmt.Sprintf("tar -cz -C %s %s | base64", filepath.Dir(file), filepath.Base(file)))
		return n.run(host+user, fmt.Sprintf("base64 -d <<<'%s' | tar -xzp --no-same-owner -C %s", archive, path))
	}
	mode, content := n.must(prompt, "stat -c %a "+file), n.must(prompt, "base64 "+file)
	return n.run(host+user, fmt.Sprintf("base64 -d >%s <<<'%s'; chmod %s %[1]s", path, content, mode))
}

func (n *network) newLog() *os.File {
	f, err := os.CreateTemp(n.dir, "output")
	if err != nil {
		n.t.Fatal(err)
	}
	return f
}

func (n *network) readLog(f *os.File) string {
	b, err := os.ReadFile(f.Name())
	if err != nil {
		n.t.Fatal(err)
	}
	return string(b)
}

// eventually repeats try until it succeeds, and returns its last error if that takes too long.
func eventually(ctx context.Context, try func() error) error {
	ctx, cancel := context.WithTimeout(ctx, *patience)
	defer cancel()
	for {
		err := try()
		if err == nil {
			return nil
		}
		if retry.Sleep(ctx, 250*time.Millisecond) != nil {
			return err
		}
	}
}
