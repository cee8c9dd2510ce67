package manual

var branchesSubject = subject{}
