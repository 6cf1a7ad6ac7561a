use proptest::prelude::*;

use super::*;

const OPTIONS: &str =
    "Which planet is the largest?\nA) Mars\nB) Jupiter\nC) Venus\nD) It does not matter\nAnswer:";

/// Each question has classes of replies. Replies agree exactly if they are in one class.
const CLASSES: &[(&str, &[&[&str]])] = &[
    (
        "A farm has 9 rows of 60 trees. How many trees does it have?",
        &[
            &[
                "540",
                "9 * 60 = 540.",
                "There are 540 trees in the 9 rows.",
                "It has 9 x 60 = <<9*60=540>>540.0 trees\nA: 540",
                "The answer is **540**. Each row has 60.",
                "So we get $\\boxed{540}$. Check: 540 / 9 = 60.",
                "<think>Maybe 69?</think>\n540 trees (that is 45 dozen)",
                r#"{"reasoning": "9 times 60", "answer": 540}"#,
            ],
            &["-540"],
            &["5,400", "5400", "5.4 thousand"],
            &["It has 60 trees."],
        ],
    ),
    (
        "How far is it?",
        &[
            &["5 km", "It is 5 kilometres."],
            &["5 miles"],
            &["1/2 km", "0.50 km", "\\frac{1}{2} km"],
        ],
    ),
    (
        "How fast is it?",
        &[
            &["60 km/h", "It goes 60 kilometres per hour."],
            &["60 km/s"],
            &["60 m/s"],
        ],
    ),
    (
        "How much does she earn?",
        &[&["$20 per hour", "$20/hr"], &["$20 per day"]],
    ),
    (
        "What is 2 to the power of 70?",
        &[
            &["1180591620717411303424"],
            &["1,180,591,620,717,411,303,425"],
        ],
    ),
    (
        "Solve x + y = 5 and y - x = 1.",
        &[
            &["x = 2 and y = 3", "So x = 2, y = 3."],
            &["x = 4 and y = 3"],
        ],
    ),
    (
        "How many planets are there?",
        &[
            &["Eight.", "There are 8. Pluto was demoted in 2006."],
            &["There are 9. Pluto was demoted in 2006."],
        ],
    ),
    (
        "A train leaves at 9:40 and takes 95 minutes. When does it arrive?",
        &[
            &[
                "11:15",
                "It arrives at 11:15 a.m., 95 minutes after 9:40.",
                "9:40 + 1:35 = 11:15 AM",
            ],
            &["11:15 PM", "23:15"],
            &["10:15"],
        ],
    ),
    (
        "When did people land on the Moon?",
        &[&["July 20, 1969", "On 20th July 1969."], &["July 21, 1969"]],
    ),
    (
        "What is the capital of France?",
        &[
            &[
                "Paris",
                "The capital of France is Paris.",
                "paris",
                "Sure! It's **Paris**, which has 2 million people.",
                "Paris is the capital city of France. It lies on the Seine.",
            ],
            &["Lyon"],
            &["It is not Paris."],
            &["Paris or Lyon"],
        ],
    ),
    (
        "Who wrote Hamlet?",
        &[
            &[
                "William Shakespeare",
                "Hamlet was written by William Shakespeare.",
            ],
            &["William Blake"],
        ],
    ),
    ("Which state is it?", &[&["Virginia"], &["West Virginia"]]),
    (
        "What did Newton find?",
        &[
            &["He found gravity in England."],
            &["He found oxygen in England."],
        ],
    ),
    (
        "What is the 3rd planet?",
        &[
            &["Earth", "Earth is the 3rd planet."],
            &["Mars is the 3rd planet."],
        ],
    ),
    (
        "Is Paris or Lyon larger?",
        &[
            &["Lyon is smaller than Paris."],
            &["Paris is smaller than Lyon."],
            &["Paris"],
        ],
    ),
    (
        "Is 91 divisible by 7?",
        &[
            &["Yes.", "Yes, 7 * 13 = 91.", "True"],
            &["No, the remainder is 13."],
        ],
    ),
    ("Simplify the term.", &[&["x + 1"], &["x - 1"], &["x * 1"]]),
    (
        OPTIONS,
        &[
            &[
                "B",
                "(b)",
                "B) Jupiter",
                "Jupiter is the largest.",
                "A good question. The answer is B.",
                "B. Jupiter",
                "A. Mars: small.\nB. Jupiter: huge.\nThe best choice is B.",
                "B is correct.\nD is incorrect.",
            ],
            &["A", "Answer: A", "Option A is right."],
            &["D) It does not matter"],
        ],
    ),
    (
        "Extract the name and the age as JSON.",
        &[
            &[
                r#"{"name": "Ana", "age": 30}"#,
                "Here it is:\n```json\n{\"age\": 30.0,\n \"name\": \"Ana\"}\n```",
            ],
            &[r#"{"name": "Ben", "age": 30}"#],
        ],
    ),
    (
        "Review this change\n\n+ let total = parse(text)?;\n+ retry(3);",
        &[
            &["It lacks a test. See line 42."],
            &["The name is wrong. See line 42."],
        ],
    ),
    (
        "What is the capital of Australia?",
        &[
            &["Canberra", "Great question! The capital is *Canberra*."],
            &["Great question! The capital is Sydney."],
        ],
    ),
    (
        "What is the sentiment, positive or negative?",
        &[&["Positive", "The sentiment is positive."], &["negative"]],
    ),
    (
        "Is 17 prime?",
        &[
            &[
                "Yes",
                "To see whether 17 is prime, try 2 and 3.\n17 is prime.",
            ],
            &["To see whether 17 is prime, try 2 and 3.\n17 is not prime."],
        ],
    ),
    (
        "Name three colours.",
        &[
            &["1. Red\n2. Yellow\n3. Blue"],
            &["1. Cyan\n2. Yellow\n3. Blue"],
        ],
    ),
    (
        "Tom has 3 boxes of 12 apples, and eats 5. How many are left?",
        &[
            &["**31 apples.**\nHe starts with 3 * 12 = 36."],
            &["**41 apples.**\nHe starts with 3 * 12 = 36."],
        ],
    ),
    (
        "Simplify the root of 8.",
        &[
            &["2\\sqrt{2}", "So we get $\\boxed{2\\sqrt{2}}$."],
            &["\\boxed{2}"],
            &["\\boxed{x > 2}"],
        ],
    ),
    (
        "What is the date 10 days after March 25, 2024?",
        &[&["April 4, 2024", "It is 4 Apr 2024."], &["May 4, 2024"]],
    ),
    (
        "What is the boiling point of water?",
        &[
            &["100°C", "It boils at 100 degrees Celsius (212 °F)."],
            &["100°F"],
        ],
    ),
    (
        "Why is the sky blue?\nA) Dust\nB) Scattering",
        &[&["B", "It is B) Scattering."], &["A"]],
    ),
    (
        "Is the right option A, B or C?",
        &[&["A", "The answer is (A)."], &["B", "The answer is B."]],
    ),
    (
        "Which blood type is it?",
        &[&["AB-", "It is AB-."], &["AB"]],
    ),
    ("What command lists hidden files?", &[&["ls -a"], &["ls"]]),
    (
        "Wie viel ist 9 mal 60?",
        &[
            &["540", "Das Ergebnis ist 540."],
            &["Das Ergebnis ist 450."],
        ],
    ),
];

#[test]
fn replies_agree_exactly_if_they_mean_the_same() {
    let mut wrong = Vec::new();
    for (text, classes) in CLASSES {
        let question = Question::new(text);
        let replies = || {
            classes
                .iter()
                .enumerate()
                .flat_map(|(class, all)| all.iter().map(move |it| (class, *it)))
        };
        for ((class, reply), (other_class, other)) in
            replies().flat_map(|own| replies().map(move |it| (own, it)))
        {
            let answers = question
                .final_answer(reply)
                .zip(question.final_answer(other));
            if answers.as_ref().map(|(own, other)| own.agrees_with(other))
                != Some(class == other_class)
            {
                wrong.push(format!(
                    "{reply:?} and {other:?}: {:?}",
                    answers.map(|(a, b)| format!("{a} | {b}"))
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn reply_without_the_requested_answer_has_no_vote() {
    for (question, reply) in [
        ("How many are there?", ""),
        ("How many are there?", "That depends."),
        (
            "How many are there?",
            "There are 5 boxes, but I cannot tell what is in them.",
        ),
        ("Who wrote it?", "I don't know."),
        (OPTIONS, "Either B or C."),
        (OPTIONS, "It is not Mars."),
    ] {
        assert_eq!(Question::new(question).final_answer(reply), None, "{reply}");
    }
}

#[test]
fn explanation_is_compared_as_a_whole() {
    for (question, reply) in [
        ("Why is the sky blue?", "Rayleigh scattering."),
        (
            "Please write a function that returns the sum of 2 and 3.",
            "return 5",
        ),
        (
            "Review this change\n\n+ max(1, a) + min(2, b) + 3",
            "It lacks a test.",
        ),
        (
            "How can I sleep better?",
            "Here are two tips:\n- Less coffee\n- More sport",
        ),
        (
            "What is photosynthesis?",
            "Green plants on Earth turn light, water and carbon dioxide into sugar.",
        ),
    ] {
        assert!(
            Question::new(question)
                .final_answer(reply)
                .unwrap()
                .is_whole_text(),
            "{question}"
        );
    }
}

#[test]
fn reply_is_right_if_it_states_the_known_answer() {
    for (question, known, reply, is_right) in [
        (
            "Who wrote Hamlet?",
            "Shakespeare",
            "It was written by William Shakespeare.",
            true,
        ),
        (
            "Who wrote Hamlet?",
            "Shakespeare",
            "It was not Shakespeare.",
            false,
        ),
        (
            "Who wrote Hamlet?",
            "Shakespeare",
            "Marlowe or Shakespeare",
            false,
        ),
        (
            "When did people land on the Moon?",
            "1969",
            "On July 20, 1969.",
            true,
        ),
        (
            "Write the next number: 2, 4, 6",
            "8",
            "The next number is 8.",
            true,
        ),
        ("Write the next number: 2, 4, 6", "8", "18", false),
        (
            "Which is heavier, gold or silver?",
            "gold",
            "Gold is heavier than silver.",
            true,
        ),
        (
            "Which is heavier, gold or silver?",
            "silver",
            "Gold is heavier than silver.",
            false,
        ),
        ("What is 1 + 3/4?", "3/4", "1 3/4", false),
        ("What is 3 + 4?", "7", "<think>Maybe 3 + 4 = 7", false),
        (OPTIONS, "B", "Jupiter", true),
        (OPTIONS, "Jupiter", "C", false),
    ] {
        assert_eq!(
            Question::new(question).is_answered_by(reply, known),
            is_right,
            "{reply}"
        );
    }
}

#[test]
fn answer_without_a_unit_does_not_join_two_units() {
    let question = Question::new("How far is it?");
    let groups =
        tally(["5", "5 km", "5 miles"].map(|reply| (reply, question.final_answer(reply).unwrap())));
    assert_eq!(
        Vec::from_iter(groups.into_iter().map(|group| group.voters)),
        [vec!["5", "5 km"], vec!["5 miles"]]
    );
}

proptest! {
    #[test]
    fn any_text_is_read_and_agrees_with_itself(
        question in "(How many|When is|Who|A\\) |B\\) |json|or|[ -~é\n]){0,20}",
        reply in "(answer is|\\\\boxed|[0-9]|[ -~é−\n]){0,60}",
    ) {
        if let Some(answer) = Question::new(&question).final_answer(&reply) {
            prop_assert!(answer.agrees_with(&answer));
            prop_assert!(!answer.to_string().contains('\n'));
        }
    }

    #[test]
    fn different_numbers_never_agree(left in any::<i64>(), right in any::<i64>(), form in 0..3_usize) {
        let question = Question::new("What is 3 plus 4?");
        let answer = |number: i64| {
            let replies = [format!("{number}"), format!("3 + 4 = {number}."), format!("The answer is {number}, not more.")];
            question.final_answer(&replies[form]).unwrap()
        };
        prop_assert_eq!(answer(left).agrees_with(&answer(right)), left == right);
    }
}
