package manual

var backupSubject = subject{}
