// Package netns puts the machines of a test into network namespaces, and cuts the links between them.
package netns

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// Network is a bridge with a namespace for each machine. Other runs on the host notice nothing of it. It requires root, ip
// and nft.
type Network struct {
	prefix   string // of the names of links and namespaces
	subnet   string // first three numbers of the addresses
	machines int
}

// New makes a network. number tells apart networks that exist at the same time.
func New(ctx context.Context, number, machines int) (*Network, error) {
	n := &Network{prefix: fmt.Sprintf("evc%d", number), subnet: fmt.Sprintf("10.213.%d", number%256), machines: machines}
	for _, tool := range []string{"ip", "nft"} {
		if _, err := exec.LookPath(tool); err != nil {
			return nil, fmt.Errorf("%w: partitions need it: deploy/test/chaos/tools.sh installs it", err)
		}
	}
	steps := []string{"ip link add " + n.bridge() + " type bridge", "ip addr add " + n.Host() + "/24 dev " + n.bridge(), "ip link set " + n.bridge() + " up"}
	for i := range machines {
		ns, outer, inner := n.Namespace(i), n.outer(i), fmt.Sprintf("%s-i%d", n.prefix, i)
		steps = append(steps, "ip netns add "+ns, "ip link add "+outer+" type veth peer name "+inner, "ip link set "+inner+" netns "+ns,
			"ip link set "+outer+" master "+n.bridge(), "ip link set "+outer+" up",
			"ip -n "+ns+" addr add "+n.Address(i)+"/24 dev "+inner, "ip -n "+ns+" link set "+inner+" up", "ip -n "+ns+" link set lo up")
	}
	for _, s := range steps {
		if err := command(ctx, s); err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	return n, nil
}

func command(ctx context.Context, line string) error {
	f := strings.Fields(line)
	if out, err := exec.CommandContext(ctx, f[0], f[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", line, err, out)
	}
	return nil
}

func (n *Network) bridge() string     { return n.prefix }
func (n *Network) outer(i int) string { return fmt.Sprintf("%s-o%d", n.prefix, i) }

// Host returns the address of the machine that runs the test.
func (n *Network) Host() string { return n.subnet + ".1" }

// Subnet returns all addresses in CIDR notation.
func (n *Network) Subnet() string { return n.subnet + ".0/24" }

// Namespace returns the name of a machine's namespace.
func (n *Network) Namespace(machine int) string { return fmt.Sprintf("%s-%d", n.prefix, machine+1) }

// Address returns the IP address of a machine.
func (n *Network) Address(machine int) string { return fmt.Sprintf("%s.%d", n.subnet, 11+machine) }

// Enter returns the words that make a command run on a machine. It shares the mounts of the host, whereas "ip netns exec"
// would copy them. The FUSE mounts of other tests could then not end before the command does.
func (n *Network) Enter(machine int) []string {
	return []string{"nsenter", "--net=/var/run/netns/" + n.Namespace(machine)}
}

// Close removes the network.
func (n *Network) Close() error {
	ctx := context.Background()
	var errs []error
	for i := range n.machines {
		// At once, both ends: a namespace takes its end away some time after it was deleted.
		if _, err := os.Stat("/sys/class/net/" + n.outer(i)); err == nil {
			errs = append(errs, command(ctx, "ip link del "+n.outer(i)))
		}
		if _, err := os.Stat("/var/run/netns/" + n.Namespace(i)); err == nil {
			errs = append(errs, command(ctx, "ip netns del "+n.Namespace(i)))
		}
	}
	if _, err := os.Stat("/sys/class/net/" + n.bridge()); err == nil {
		errs = append(errs, command(ctx, "ip link del "+n.bridge()))
	}
	return errors.Join(errs...)
}

// Rules sets the nft verdicts for a machine's packets from and to some addresses. An empty verdict lets them pass.
func (n *Network) Rules(ctx context.Context, machine int, in, out string, addresses ...string) error {
	var script strings.Builder
	fmt.Fprintln(&script, "table inet chaos {")
	for _, c := range []struct{ name, match, verdict string }{{"input", "saddr", in}, {"output", "daddr", out}} {
		if c.verdict == "" {
			continue
		}
		fmt.Fprintf(&script, "chain %s { type filter hook %s priority 0;\n", c.name, c.name)
		for _, a := range addresses {
			fmt.Fprintf(&script, "ip %s %s %s\n", c.match, a, c.verdict)
		}
		fmt.Fprintln(&script, "}")
	}
	fmt.Fprintln(&script, "}")
	line := append(n.Enter(machine), "nft", "-f", "-")
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Stdin = strings.NewReader(script.String())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %s", err, out)
	}
	return nil
}

// Heal removes a machine's rules.
func (n *Network) Heal(ctx context.Context, machine int) error {
	return command(ctx, strings.Join(n.Enter(machine), " ")+" nft delete table inet chaos")
}

// Others returns the addresses of all other machines.
func (n *Network) Others(machine int) []string {
	var list []string
	for i := range n.machines {
		if i != machine {
			list = append(list, n.Address(i))
		}
	}
	return list
}
