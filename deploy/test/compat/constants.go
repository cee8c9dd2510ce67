package main

import (
	"go/constant"
	"go/types"
	"regexp"
	"strings"

	"golang.org/x/tools/go/packages"
)

var metricName = regexp.MustCompile(`^everpage_[a-z0-9_]+$`)

// constants lists the exit codes of the command, and the names of the node's metrics.
func constants(pkgs []*packages.Package) declarations {
	d := declarations{}
	for _, p := range pkgs {
		switch p.PkgPath {
		case module + "/cmd/everpage":
			for _, name := range p.Types.Scope().Names() {
				if c, ok := p.Types.Scope().Lookup(name).(*types.Const); ok && strings.HasPrefix(name, "exit") {
					d["exit code "+name] = c.Val().String()
				}
			}
		case module + "/cmd/node/internal/metrics", module + "/cmd/node/metrics": // the latter up to 0.3
			for _, expr := range p.TypesInfo.Types {
				if v := expr.Value; v != nil && v.Kind() == constant.String && metricName.MatchString(constant.StringVal(v)) {
					d["metric "+constant.StringVal(v)] = "exported"
				}
			}
		}
	}
	return d
}
