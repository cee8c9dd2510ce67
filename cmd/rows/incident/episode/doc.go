// Package episode finds the candidates that "everpage changes" lists: work that is not routine, grouped where there is
// evidence that one program did it. An intended UPDATE and an accident look the same, so the user chooses among them.
// It also finds the job of one transaction, for "everpage changes --xid". Package changelist supplies the History, and
// calls Search.Find and JobOf. docs/internals/rows.md reports the accuracy.
//
// # Input (history.go)
//
// An activity is one verb on one family of objects, such as deletes from the partitions of a table. An effect is what a
// transaction did to one object, and the activities of its effects are its shape. All verbs but Insert, Create and
// Alter harm. A Bucket summarizes commits: their Count, their LSNs from Start to End, and their times from First to
// Last. Nodes record two kinds of transaction differently:
//
//   - A counted transaction ran DDL or wrote at least MassRows rows. It has a note, with its row counts for each table.
//   - A small transaction is any other. It first appears only in the rates, which tell how many commits had an activity
//     in each interval of time. Single commits are read only where those rates look unusual.
//
// # Routine (routine.go, norm.go)
//
// The commits of one activity form a series in time, in intervals of one width. If the series is steady, its level is
// the number of commits in an interval of its busy hours; otherwise the level is 0. A burst is successive intervals
// well above the level. The level is routine, and so is a burst that recurs. The norm is all series of the history.
//
// A database is known once it has had enough traffic for the absence of a shape to mean something. In an unknown
// database even good work looks unusual, so less stands out there.
//
// # Departures (search.go, small.go, separate.go, rewrite.go)
//
// The span is the part of the history that the user searches. A transaction of the span that is not routine is a
// departure. A run is a burst of small transactions that is not routine. A family is damaged if the user has named it
// as the place of the damage.
//
// # Episodes (job.go, script.go, episode.go)
//
// Two kinds of evidence join departures. A job repeats one shape, or several in turn. A script is the steps of one
// migration or load. Any other departure stays alone. Such a group is an episode if it may have done damage, and an
// episode that has not been undone is a candidate. For example, with a week of history:
//
//	all day   small inserts into orders             routine: the level of their series
//	02:00     DELETE of 50,000 sessions, nightly    routine: a burst that recurs
//	09:00     40 UPDATEs of 1,000 users each        a candidate: one job
//	14:03:10  UPDATE of 8,000 prices                a candidate: only its time connects it with the next
//	14:03:12  CREATE TABLE saved AS TABLE coupons   a step of a script, left out because it precedes the harm
//	14:03:13  DROP TABLE coupons                    a candidate,
//	14:03:13  DROP TABLE discounts                  with this step of the same script
//
// # The ends of a job (ends.go, timeline.go, shape.go)
//
// The commits before and after a job are read one by one, and examined for their rows and changed columns. A smaller
// transaction at its pace is its last batch. Rare work that may have begun or finished it adjoins it, and is only named.
//
// # The job of a seed (seed.go, probe.go, companions.go)
//
// The seed is a transaction that the user has found, as in the history of a damaged row. Commits are alike if they have
// the same shape and changed columns, and are both small or both counted. Those like the seed are the departures, unless
// their rate in the surroundings explains them, and the rules of job.go and ends.go apply. A variant of a shape has a few
// writes more or less, as when only some deleted pages had attachments. A companion has another shape, which occurs during
// the job but hardly in its surroundings. Only time connects it with the job, so it is offered separately. For example:
//
//	all day            UPDATE tickets SET views     left out: it changes another column, and goes on afterwards
//	10:00:00-10:00:06  UPDATE tickets SET status    60 members, one of which is the seed
//	10:00:00-10:00:06  INSERT INTO mails            60 companions
//	10:00:50           UPDATE tickets SET status    no member: it is alike, but far off the pace
package episode
