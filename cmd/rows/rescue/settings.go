package rescue

import (
	"context"

	"everpage/cmd/rows/sqlscript"
)

// This file switches the settings of the destination's transaction. That normally runs under fixed settings, with which
// values convert to and from text exactly. Statements on a user's table may call the user's functions, and so need the
// database's own search path and time zone. Package sqlscript defines both sets.

var (
	// useComparisonSettings is for statements that read rows and compare their texts. The time zone is the database's,
	// which the checks of its domains may need.
	useComparisonSettings = sqlscript.UseDatabaseOutput +
		"SET LOCAL bytea_output = hex; SET LOCAL datestyle = ISO; SET LOCAL extra_float_digits = 3; SET LOCAL intervalstyle = postgres;\n"

	// useCopySettings is for statements that only turn text into rows, and name no function or operator.
	useCopySettings = sqlscript.UseDatabaseOutput + sqlscript.UseOnlyDatabasePath
)

// underSettings runs fn after the statements that switch the destination's settings, and then returns to the fixed ones.
func underSettings(ctx context.Context, to sink, settings string, fn func() error) error {
	if err := to.exec(ctx, settings); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return to.exec(ctx, sqlscript.UseFixedSettings)
}
