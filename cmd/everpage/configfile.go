package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"

	"go.yaml.in/yaml/v4"

	"everpage/wal/disk"
)

// readConfig reads the YAML file of --config: flags by name.
func readConfig(path string) (map[string]fileValue, error) {
	if path == "" {
		return nil, nil
	}
	b, err := disk.ReadInput(path)
	if err != nil {
		return nil, fmt.Errorf("could not read the configuration file: %w", err)
	}
	values := map[string]fileValue{}
	decoder := yaml.NewDecoder(bytes.NewReader(disk.Text(b)))
	if err := decoder.Decode(&values); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%s: %w", path, explainSyntax(disk.Text(b), err))
	}
	var more map[string]fileValue
	if err := decoder.Decode(&more); len(more) > 0 || (err != nil && !errors.Is(err, io.EOF)) {
		return nil, fmt.Errorf("%s: the file has more than one YAML document: remove the line \"---\" between them", path)
	}
	return values, nil
}

// notYAML matches a setting that is written as in postgresql.conf, in a shell or on a command line.
var notYAML = regexp.MustCompile(`(?m)^(?:--)?([A-Za-z][\w-]*)(?:[ \t]*=|:\S|[ \t]+[^:\s])`)

// explainSyntax replaces the parser's error if a line has a common mistake. It quotes no value, which may be a secret.
func explainSyntax(text []byte, err error) error {
	m := notYAML.FindSubmatchIndex(text)
	if m == nil {
		return err
	}
	return fmt.Errorf(`line %d: the file is YAML, so write "%s: VALUE", with a colon and a space`,
		1+bytes.Count(text[:m[0]], []byte("\n")), text[m[2]:m[3]])
}

// fileValue is a flag's value, or its list of values, as written in the file: YAML itself would take a time without a
// zone for UTC.
type fileValue []string

// UnmarshalYAML takes a value, or a list of them.
func (v *fileValue) UnmarshalYAML(n *yaml.Node) error {
	switch n.Kind {
	case yaml.ScalarNode:
		*v = fileValue{n.Value}
		return nil
	case yaml.SequenceNode:
		return n.Decode((*[]string)(v))
	}
	return errors.New("expected a value or a list, found a mapping")
}
