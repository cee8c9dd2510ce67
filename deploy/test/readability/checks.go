package main

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"unicode/utf8"

	"github.com/fzipp/gocyclo"
)

const (
	maxColumns    = 160 // a tab counts as one
	maxComplexity = 30
)

// check returns the findings in a function, in the compiler's format.
func (f function) check() (findings []string) {
	report := func(at token.Pos, message string) {
		findings = append(findings, fmt.Sprintf("%s: %s", f.file.Position(at), message))
	}
	if n := complexity(f.Node); n > maxComplexity {
		report(f.Pos(), fmt.Sprintf("the cyclomatic complexity is %d, over %d: split the function", n, maxComplexity))
	}
	for n := range ast.Preorder(f.Node) {
		if statement, conditions := header(n); statement != nil && !feeds(statement, conditions) {
			report(statement.Pos(), "the condition does not use this statement: give it a line of its own")
		}
		if or := operation(n, token.LOR); or != nil {
			for _, operand := range []ast.Expr{or.X, or.Y} {
				if operation(operand, token.LAND) != nil {
					report(operand.Pos(), "&& inside || needs parentheses")
				}
			}
		}
	}
	for _, line := range f.longLines() {
		report(f.file.LineStart(line), fmt.Sprintf("the line has over %d columns apart from its string literals", maxColumns))
	}
	return findings
}

// operation returns n if it applies an operator, and otherwise nil.
func operation(n ast.Node, operator token.Token) *ast.BinaryExpr {
	if binary, ok := n.(*ast.BinaryExpr); ok && binary.Op == operator {
		return binary
	}
	return nil
}

// header returns the statement in the header of an if or switch, and the conditions that follow it.
func header(n ast.Node) (statement ast.Stmt, conditions []ast.Node) {
	switch n := n.(type) {
	case *ast.IfStmt:
		return n.Init, []ast.Node{n.Cond}
	case *ast.TypeSwitchStmt:
		return n.Init, []ast.Node{n.Assign}
	case *ast.SwitchStmt:
		if n.Tag != nil {
			conditions = append(conditions, n.Tag)
		}
		for _, clause := range n.Body.List {
			for _, e := range clause.(*ast.CaseClause).List {
				conditions = append(conditions, e)
			}
		}
		return n.Init, conditions
	}
	return nil, nil
}

// feeds reports whether a statement assigns something that a condition reads. In "a, b = x, y", which is two
// assignments, both must be read. Of the results of one call, any will do.
func feeds(statement ast.Stmt, conditions []ast.Node) bool {
	read := map[string]bool{}
	for _, condition := range conditions {
		for n := range ast.Preorder(condition) {
			if e, ok := n.(ast.Expr); ok {
				read[types.ExprString(e)] = true
			}
		}
	}
	isRead := func(e ast.Expr) bool { return read[types.ExprString(e)] }
	switch s := statement.(type) {
	case *ast.IncDecStmt:
		return isRead(s.X)
	case *ast.AssignStmt:
		if len(s.Rhs) == 1 {
			return slices.ContainsFunc(s.Lhs, isRead)
		}
		return !slices.ContainsFunc(s.Lhs, func(e ast.Expr) bool { return !isRead(e) })
	}
	return false
}

// complexity returns a function's cyclomatic complexity. The flat cases of a switch, those without a decision in their
// bodies, read as a table and count as one.
func complexity(fn ast.Node) int {
	total := gocyclo.Complexity(fn)
	for n := range ast.Preorder(fn) {
		block, ok := n.(*ast.BlockStmt)
		if !ok {
			continue
		}
		flat := 0
		for _, statement := range block.List {
			clause, ok := statement.(*ast.CaseClause)
			if ok && clause.List != nil && gocyclo.Complexity(&ast.BlockStmt{List: clause.Body}) == 1 {
				flat++
			}
		}
		total -= max(flat-1, 0)
	}
	return total
}

// longLines returns the numbers of the lines, in a function or its comment, that are too long without their strings.
func (f function) longLines() (lines []int) {
	first := f.file.Line(f.Pos())
	if declared, ok := f.Node.(*ast.FuncDecl); ok && declared.Doc != nil {
		first = f.file.Line(declared.Doc.Pos())
	}
	var code []byte
	next := f.file.Offset(f.file.LineStart(first))
	for n := range ast.Preorder(f.Node) {
		if literal, ok := n.(*ast.BasicLit); ok && literal.Kind == token.STRING {
			code = append(code, f.source[next:f.file.Offset(literal.Pos())]...)
			code = append(code, bytes.Repeat([]byte("\n"), f.file.Line(literal.End())-f.file.Line(literal.Pos()))...)
			next = f.file.Offset(literal.End())
		}
	}
	code = append(code, f.source[next:f.file.Offset(f.End())]...)
	for i, line := range bytes.Split(code, []byte("\n")) {
		if utf8.RuneCount(line) > maxColumns {
			lines = append(lines, first+i)
		}
	}
	return lines
}
