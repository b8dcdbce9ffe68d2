;;; Increments a counter in a document for as long as the lease is held. Run it with
;;;     fencerider exec -- sbcl --script deploy/examples/worker.lisp
;;; To use a separate `fencerider run`, replace `fencerider exec` with `fencerider follow`. The worker exits with
;;; status 5 if the lease is lost, and with status 0 after a SIGTERM.
(require :sb-bsd-sockets)
(use-package :sb-bsd-sockets)
(defvar *reason* nil "Why the worker must stop: an exit status and a message. Only the first reason is kept.")
(defun stop (&rest reason) (sb-ext:compare-and-swap (symbol-value '*reason*) nil reason))
(defun env (name &optional (default "")) (or (sb-ext:posix-getenv name) default))
(defun after (mark text &aux (at (search mark text))) (and at (+ at (length mark))))
(defun base64 (text &aux (octets (sb-ext:string-to-octets text :external-format :utf-8)) (n (length octets)))
  (with-output-to-string (out)
    (loop with digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
          for i below n by 3
          for word = (loop for j below 3 sum (ash (if (< (+ i j) n) (aref octets (+ i j)) 0) (- 16 (* 8 j))))
          do (dotimes (j 4) (write-char (if (> (+ i j) n) #\= (char digits (ldb (byte 6 (- 18 (* 6 j))) word))) out)))))

(defun open-socket (class &rest address &aux (socket (make-instance class :type :stream)))
  (apply #'socket-connect socket address)
  (socket-make-stream socket :input t :output t :external-format :utf-8 :auto-close t))

(defun follow (events)
  (loop for line = (ignore-errors (read-line events nil)) while line
        do (cond ((after "\"event\":\"shutting_down\"" line) (stop 0 "the sidecar is shutting down"))
                 ((after "\"event\":\"lease_lost\"" line) (stop 5 "the lease is lost"))
                 ((and (after "\"event\":\"snapshot\"" line) (not (after "\"leases\":[" line))) (stop 5 "no lease is held"))))
  (stop 5 "the sidecar is gone"))

(defun ask (method &optional (body "") &aux (url (env "COUCHDB_URL")) (eol (coerce '(#\Return #\Newline) 'string)))
  (let* ((from (after "://" url)) (host (or (after "@" url) from)) (port (position #\: url :start host))
         (user (if (> host from) (subseq url from (1- host)) (format nil "~a:~a" (env "COUCHDB_USER") (env "COUCHDB_PASSWORD")))))
    (with-open-stream (couch (open-socket 'inet-socket (host-ent-address (get-host-by-name (subseq url host port)))
                                          (parse-integer url :start (1+ port) :junk-allowed t)))
      (format couch "~a /~a/~a HTTP/1.0~a" method (env "WORKER_DATABASE" "starintel") (env "WORKER_DOCUMENT" "target:1") eol)
      (format couch "Authorization: Basic ~a~aContent-Type: application/json~:*~a" (base64 user) eol)
      (format couch "Content-Length: ~a~a~:*~a~a" (length (sb-ext:string-to-octets body :external-format :utf-8)) eol body)
      (finish-output couch)
      (let ((answer (with-output-to-string (out) (loop for c = (read-char couch nil) while c do (write-char c out)))))
        (values answer (parse-integer answer :start 9 :end 12) (subseq answer (after (format nil "~a~:*~a" eol) answer)))))))

(defun work () ; increments the document's counter, and returns how many seconds to sleep
  (multiple-value-bind (answer code doc) (ask "GET")
    (when (member code '(200 404))
      (let ((at (after "\"count\":" doc)))
        (multiple-value-bind (count end) (if at (parse-integer doc :start at :junk-allowed t) (values 0 1))
          (multiple-value-setq (answer code)
            (ask "PUT" (cond (at (format nil "~a~d~a" (subseq doc 0 at) (1+ count) (subseq doc end)))
                             ((= code 200) (format nil "{\"count\":1,~a" (subseq doc 1)))
                             (t "{\"count\":1}")))))))
    (cond ((and (= code 403) (after "Fencerider-Code: lease_lost" answer)) (stop 5 "a write was refused: lease_lost"))
          ((not (member code '(201 202 409 503))) (stop 1 (format nil "CouchDB answers ~a" code))))
    (let ((at (after "Retry-After: " answer))) (if at (parse-integer answer :start at :junk-allowed t) 1/5))))

(sb-sys:enable-interrupt sb-unix:sigterm (lambda (&rest arguments) (declare (ignore arguments)) (stop 0 "SIGTERM")))
(sb-thread:make-thread #'follow :arguments (list (open-socket 'local-socket (env "FENCERIDER_EVENTS_SOCKET"))))
;; If the sidecar is exiting, its connections break first, so wait 2 s after an error for the event that says why.
(loop until *reason* do (sleep (handler-case (work) (error (broken) (sleep 2) (stop 1 broken) 0))))
(format t "~a~%" (second *reason*))
(sb-ext:exit :code (first *reason*))
