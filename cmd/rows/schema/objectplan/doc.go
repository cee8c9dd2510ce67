// Package objectplan plans the DDL that brings lost objects back, for an undo and for a rescue.
package objectplan
