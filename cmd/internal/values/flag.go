package values

// CommandLineOnly is the annotation of a flag that is not read from the environment or the configuration file.
const CommandLineOnly = "command-line-only"
